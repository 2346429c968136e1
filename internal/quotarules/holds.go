package quotarules

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Nothing runs when a reservation expires. Instead, a period sums its open reservations by the minute
// in which they expire, and another value for each such minute has the sums by second. Only the first
// minute can have partly expired, so the reserved amount takes one more read. No value has more than
// about 60 holds, however many reservations are open.

// hold is the sum of the reservations that expire in the second or minute before until.
type hold struct {
	until  int64
	count  int64 // of reservations, which keeps the hold even if their amounts are 0
	amount quipu.Decimal
}

// holds is sorted by hold.until.
type holds []hold

func (hs holds) search(until int64) (int, bool) {
	return slices.BinarySearchFunc(hs, until, func(h hold, t int64) int { return cmp.Compare(h.until, t) })
}

// get returns the hold for a time, which may be empty.
func (hs holds) get(until int64) hold {
	if i, found := hs.search(until); found {
		return hs[i]
	}
	return hold{until: until}
}

// with replaces the hold for h.until, or removes it if h is empty.
func (hs holds) with(h hold) holds {
	i, found := hs.search(h.until)
	if found {
		hs = slices.Delete(hs, i, i+1)
	}
	if h.count > 0 {
		hs = slices.Insert(hs, i, h)
	}
	return hs
}

func (e encoder) holds(hs holds) encoder {
	e = e.int(int64(len(hs)))
	previous := int64(0)
	for _, h := range hs {
		e = e.int(h.until - previous).int(h.count).amount(h.amount)
		previous = h.until
	}
	return e
}

// holds omits the holds that have expired.
func (d *decoder) holds(now int64) holds {
	const maxCount = 1 << 40
	n, until := d.count(), int64(0)
	hs := make(holds, 0, n)
	for range n {
		until += d.intIn(1, maxTime-until)
		if h := (hold{until, d.intIn(1, maxCount), d.amount()}); until > now {
			hs = append(hs, h)
		}
	}
	return hs
}

func (p *period) secondsName(minute int64) string {
	return holdsPrefix + strconv.FormatInt(p.End, 10) + "/" + strconv.FormatInt(minute, 10) + "/" + p.key
}

// loadSeconds returns the unexpired holds of a minute, and whether their value was readable.
func (v *View) loadSeconds(p *period, minute int64) (seconds holds, ok bool) {
	name := p.secondsName(minute)
	value, exists := v.reader.Get(name)
	if !exists {
		return nil, true
	}
	d := decoder{data: value}
	seconds = d.holds(v.now())
	if !v.accept(name, &d) {
		return nil, false
	}
	return seconds, true
}

// total adds up some holds of p. They were within a limit, so an overflow means that they are damaged.
func (v *View) total(p *period, hs holds, until int64) hold {
	sum := hold{until: until}
	for _, h := range hs {
		var ok bool
		if sum.amount, ok = sum.amount.Add(h.amount); !ok {
			v.noteDamaged(LatestPrefix + p.key)
		}
		sum.count += h.count
	}
	return sum
}

// sumHolds removes the expired seconds from p.minutes, and sets p.Reserved.
//
// It reads the first minute even if that has not begun. If log time was set back, the reservations of
// the first few minutes may have expired nevertheless, together with their seconds.
func (v *View) sumHolds(p *period) {
	for len(p.minutes) > 0 {
		minute := p.minutes[0].until
		seconds, ok := v.loadSeconds(p, minute)
		p.minutes = p.minutes.with(v.total(p, seconds, minute))
		if len(seconds) > 0 || !ok {
			break
		}
	}
	p.Reserved = v.total(p, p.minutes, 0).amount
}

// PruneWindowMs is the longest time for which a name outlasts a part of its value that Prune removes.
const PruneWindowMs = 60_000

// Prune returns the value of a name without its expired holds. A store must do that before it sets
// log time back, or they would count again although their reservations remain expired.
func Prune(name, value string, nowMs int64) string {
	if !strings.HasPrefix(name, holdsPrefix) {
		return value
	}
	d := decoder{data: value}
	seconds := d.holds(nowMs / 1000)
	if !d.done() {
		return value
	}
	return string(encoder(nil).holds(seconds))
}

// addHold adds an admitted reservation to p. The caller must then save p.
func (t *transaction) addHold(p *period, until int64, amount quipu.Decimal) {
	t.updateHold(p, until, func(h hold) hold {
		sum, _ := h.amount.Add(amount) // the amount is 0, or within the limit
		return hold{until, h.count + 1, sum}
	})
}

// releaseHold is the reverse of addHold.
func (t *transaction) releaseHold(p *period, until int64, amount quipu.Decimal) {
	t.updateHold(p, until, func(h hold) hold { return hold{until, h.count - 1, remainder(h.amount, amount)} })
}

func (t *transaction) updateHold(p *period, until int64, update func(hold) hold) {
	minute := (until + 59) / 60 * 60
	var seconds holds
	if _, found := p.minutes.search(minute); found {
		seconds, _ = t.loadSeconds(p, minute)
	}
	seconds = seconds.with(update(seconds.get(until)))
	if len(seconds) == 0 {
		t.remove(p.secondsName(minute))
	} else {
		t.put(p.secondsName(minute), make(encoder, 0, 512).holds(seconds), minute)
	}
	p.minutes = p.minutes.with(t.total(p, seconds, minute))
	p.Reserved = t.total(p, p.minutes, 0).amount
}
