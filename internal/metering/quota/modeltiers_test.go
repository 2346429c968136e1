package quota

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// This file has the model's rules for tiers. A room is what one quota of a request can still take, so a list of rooms
// or shares is in the order of the request.

func hasTier(q Quota) bool { return q.Tier != 0 }

// tiersOf returns the positions of the quotas of each tier, the lowest tier first.
func tiersOf(quotas []Quota) (tiers [][]int) {
	positions := make(map[int][]int)
	for i, q := range quotas {
		if hasTier(q) {
			positions[q.Tier] = append(positions[q.Tier], i)
		}
	}
	for _, tier := range slices.Sorted(maps.Keys(positions)) {
		tiers = append(tiers, positions[tier])
	}
	return tiers
}

// split returns what each quota counts. It gives one unit at a time to the lowest tier in which every quota has room,
// or else to the last tier.
func split(quotas []Quota, rooms []int64) []int64 {
	shares, tiers := make([]int64, len(quotas)), tiersOf(quotas)
	var units int64
	for i, q := range quotas {
		if hasTier(q) {
			units = q.Amount.Floor()
		} else {
			shares[i] = q.Amount.Floor()
		}
	}
	isFull := func(i int) bool { return shares[i] >= rooms[i] }
	for range units {
		payer := 0
		for payer < len(tiers)-1 && slices.ContainsFunc(tiers[payer], isFull) {
			payer++
		}
		for _, i := range tiers[payer] {
			shares[i]++
		}
	}
	return shares
}

// overdraws reports whether a tiered quota would count more than its room.
func overdraws(quotas []Quota, rooms []int64) bool {
	for i, share := range split(quotas, rooms) {
		if hasTier(quotas[i]) && share > max(rooms[i], 0) {
			return true
		}
	}
	return false
}

// isSplit reports whether several tiers have a share.
func isSplit(quotas []Quota, shares []int64) bool {
	return len(slices.DeleteFunc(tiersOf(quotas), func(tier []int) bool { return shares[tier[0]] == 0 })) > 1
}

// unusedAfter returns the rooms that real usage leaves after the given wait.
func (m *model) unusedAfter(quotas []Quota, wait time.Duration) (rooms []int64) {
	for _, q := range quotas {
		used, _, _ := m.amounts(q, m.now)
		if m.untilReset(q) <= wait {
			used = 0
		}
		rooms = append(rooms, max(q.Limit.Floor()-used, 0))
	}
	return rooms
}

// unheld returns the rooms that are left for an admission. Holds that do not fit in their tier move to the next.
func (m *model) unheld(quotas []Quota) []int64 {
	rooms := m.unusedAfter(quotas, 0)
	var displaced int64
	for _, tier := range tiersOf(quotas) {
		m.see("a hold is displaced", displaced > 0)
		incoming := displaced
		displaced = 0
		for _, i := range tier {
			_, reserved, _ := m.amounts(quotas[i], m.now)
			rooms[i] -= reserved + incoming
			displaced = max(displaced, -rooms[i])
		}
	}
	return rooms
}

// denyTiers returns the denial by the tiered quotas, or "", and how long their usage stands in the way.
func (m *model) denyTiers(quotas []Quota) (wait time.Duration, denial string) {
	if !overdraws(quotas, m.unheld(quotas)) {
		return 0, ""
	}
	tiered := slices.DeleteFunc(slices.Clone(quotas), func(q Quota) bool { return !hasTier(q) })
	waits := []time.Duration{0, forever}
	for _, q := range tiered {
		waits = append(waits, m.untilReset(q))
	}
	slices.Sort(waits)
	first := slices.IndexFunc(waits, func(d time.Duration) bool { return !overdraws(tiered, m.unusedAfter(tiered, d)) })
	wait, suffix := forever, ", quota-exceeded amount"
	if first >= 0 {
		wait, suffix = waits[first], ", quota-exceeded"
	}
	m.see("holds deny tiers", wait == 0)
	m.see("tiers deny until a later reset", first > 1 && wait > waits[1] && wait < forever)
	m.see("tiers deny forever", first >= 0 && wait == forever)
	m.see("an amount is above all tiers", first < 0)

	var named, all []string
	for _, q := range tiered {
		all = append(all, m.status(q, m.now)+suffix)
		if _, reserved, _ := m.amounts(q, m.now); m.untilReset(q) == wait || wait == 0 && reserved > 0 {
			named = append(named, m.status(q, m.now)+suffix)
		}
	}
	if named == nil { // the amount is above the limits, and every quota resets
		named = all
	}
	return wait, strings.Join(named, or)
}

// splitSettlement returns what each part counts. Its limit and tier must be those that apply to the settlement.
func (m *model) splitSettlement(parts []part) []int64 {
	var quotas []Quota
	var rooms []int64
	for _, p := range parts {
		room := p.held // a deleted quota absorbs what it held
		if m.isDeleted(p) {
			m.see("a deleted tier absorbs its share", hasTier(p.Quota) && p.held > 0 && p.due > 0)
		}
		for _, other := range parts { // but another quota of its tier decides instead
			if !m.isDeleted(other) && (other == p || m.isDeleted(p) && other.Tier == p.Tier) {
				used, _, _ := m.amounts(other.Quota, other.at)
				room = other.Limit.Floor() - used
			}
		}
		p.Amount = quipu.Int(p.due)
		quotas, rooms = append(quotas, p.Quota), append(rooms, room)
	}
	shares := split(quotas, rooms)
	m.see("a settlement is split", isSplit(quotas, shares))
	m.see("a settlement overdraws", overdraws(quotas, rooms))
	return shares
}
