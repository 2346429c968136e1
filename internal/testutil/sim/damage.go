package sim

import (
	"fmt"
	"maps"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
)

// This file injects damage to stored data. Damage to one node must heal without an operator. With more
// damage the cluster may stop, but must never return a wrong count.

// scrubInterval is the nodes' scrub interval in runs that inject damage or read errors.
const scrubInterval = 3 * time.Second

type damageKind string

const (
	bitFlip     damageKind = "bit-flip"
	truncation  damageKind = "truncation"
	missingFile damageKind = "missing-file"
)

// damageFaults are the kinds of faults that damage a disk.
var damageFaults = []faultKind{
	{string(bitFlip), func(s *Sim, n *node) { s.damageMinority(n, bitFlip) }},
	{string(truncation), func(s *Sim, n *node) { s.damageMinority(n, truncation) }},
	{string(missingFile), func(s *Sim, n *node) { s.damageMinority(n, missingFile) }},
	{"damaged-quorum", (*Sim).damageQuorum},
	{"widespread-damage", func(s *Sim, _ *node) {
		s.faults.mayStop = true
		for _, n := range s.nodes {
			if s.chance(60) {
				n.damage(s.randomDamage(), s.randomFiles(n))
			}
		}
	}},
}

func (s *Sim) randomDamage() damageKind {
	return []damageKind{bitFlip, truncation, missingFile}[s.rng.IntN(3)]
}

// damageMinority damages one file of n, or of the node that is already damaged. The node may also crash, so
// that either the running node or the next start finds the damage.
func (s *Sim) damageMinority(n *node, kind damageKind) {
	if n = s.damageable(n); n == nil {
		return
	}
	if s.chance(30) {
		n.crash(s.chance(50), 2*time.Second)
	}
	n.damage(kind, s.randomFiles(n))
}

// damageQuorum lets a minority fall behind and stops all nodes. It then damages the newest log segment of n,
// and restarts only n and that minority. They must not elect a leader if n has lost entries.
func (s *Sim) damageQuorum(n *node) {
	if s.damageable(n) != n {
		return
	}
	others := s.nodesExcept(n)
	behind, intact := others[:len(others)/2], others[len(others)/2:]
	for _, o := range behind {
		o.crash(withoutPowerLoss, noRestart)
	}
	s.after(s.between(time.Second, 2*time.Second), func() {
		if s.damageable(n) == n && !s.faults.stopped {
			for _, o := range append(intact, n) {
				o.crash(s.chance(50), noRestart)
			}
			n.damage(s.randomDamage(), n.disk.lastWrites[0].name)
		}
		for _, o := range s.nodes {
			if slices.Contains(intact, o) {
				s.after(4*time.Second, o.start)
			} else {
				o.start()
			}
		}
	})
}

func (s *Sim) nodesExcept(n *node) []*node {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(o *node) bool { return o == n })
}

// damageable returns the node that can be damaged without exceeding what the cluster tolerates, or nil.
// That is n, unless another node is still damaged.
func (s *Sim) damageable(n *node) *node {
	s.noteRepairs()
	if s.replacingNode() {
		return nil
	}
	if i := slices.IndexFunc(s.nodes, func(n *node) bool { return n.damaged }); i >= 0 {
		return s.nodes[i]
	}
	return n
}

func (s *Sim) anyDamaged() bool {
	s.noteRepairs()
	return slices.ContainsFunc(s.nodes, func(n *node) bool { return n.damaged })
}

// noteRepairs forgets lost and damaged disks once new members have replaced them.
func (s *Sim) noteRepairs() {
	if s.healthy() {
		s.faults.diskLost = false
		for _, n := range s.nodes {
			n.damaged = n.damaged && n.member == n.damagedMember
		}
	}
}

// randomFiles returns a pattern for the files of one type, so that the many sstables are not always chosen.
func (s *Sim) randomFiles(n *node) string {
	// A node that loses both copies of its identity needs an operator.
	identity := []string{"data/NODE", "data/NODE.copy"}[slices.Index(s.nodes, n)%2]
	const segments, tables = "data/wal/*.wal", "data/state*/*.sst"
	patterns := []string{
		segments, segments, segments, tables, tables, tables, "data/wal/*", "data/wal/END", identity,
		"data/state*/MANIFEST-*", "data/state*/MANIFEST-*", "data/state*/[mO]*",
	}
	return patterns[s.rng.IntN(len(patterns))]
}

// damage damages a random file that matches the pattern.
func (n *node) damage(kind damageKind, pattern string) {
	s := n.sim
	name := n.disk.damage(kind, pattern, s.rng.Uint64())
	s.logf("damage on %s: %s, %q", n.name, kind, name)
	n.damaged, n.damagedMember = true, n.member
	n.mustReopen = n.mustReopen || !strings.HasSuffix(name, ".sst") && !strings.HasSuffix(name, ".wal")
	s.faults.memberDropped = true
	s.faults.mayStop = s.faults.mayStop || s.wantVoters() == 1
}

// damage damages a file that matches the pattern, and returns its name or "". The choices depend on a hash
// of seed, so that they do not change when Pebble deletes other files in the background.
func (d *disk) damage(kind damageKind, pattern string, seed uint64) (name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	lowest := uint64(math.MaxUint64)
	for _, candidate := range d.root.files("") {
		hash := xxhash.Sum64String(fmt.Sprint(seed, candidate))
		if matches, _ := path.Match(pattern, candidate); matches && hash < lowest {
			name, lowest = candidate, hash
		}
	}
	if name == "" {
		return ""
	}
	dir, base, _ := d.lookupParent("damage", name)
	i := dir.entries[base]
	at := int(seed >> 8 % uint64(max(len(i.data), 1)))
	if strings.HasSuffix(name, ".wal") && seed&8 != 0 {
		at = at&^4095 | at%64 // most of a block is padding, but it starts with a header
	}
	switch {
	case kind == missingFile:
		delete(dir.entries, base)
		delete(dir.syncedEntries, base)
	case kind == truncation:
		i.data, i.syncedData = i.data[:at], i.syncedData[:min(at, len(i.syncedData))]
		i.dirtyStart, i.dirtyEnd = min(i.dirtyStart, at), min(i.dirtyEnd, at)
	case at < len(i.syncedData) && !d.isFinalWrite(name, at):
		i.data[at] ^= 1 << (seed & 7)
		i.syncedData[at] ^= 1 << (seed & 7)
	}
	return name
}

// isFinalWrite reports whether a byte may belong to the final write of the log. Damage to that write is
// taken for a torn write, and is a documented exception.
func (d *disk) isFinalWrite(name string, at int) bool {
	return slices.ContainsFunc(d.lastWrites[:], func(w durableWrite) bool {
		return w.name == name && at >= w.start && at < w.end
	})
}

// files returns the paths of all files below a directory.
func (i *inode) files(prefix string) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(i.entries)) {
		if e := i.entries[name]; e.entries != nil {
			names = append(names, e.files(prefix+name+"/")...)
		} else {
			names = append(names, prefix+name)
		}
	}
	return names
}

// findDamage gives the scrubbers time to find the remaining damage.
func (s *Sim) findDamage() {
	if s.anyDamaged() {
		s.runFor(2*scrubInterval + time.Second)
	}
}

// findHiddenDamage restarts the nodes with damage in the small files that a running node does not read. Those
// nodes serve correctly, but would fail the final verification of their disks.
func (s *Sim) findHiddenDamage() {
	if !s.anyDamaged() {
		return
	}
	for _, n := range s.nodes {
		if n.mustReopen && n.damaged && n.isServing() {
			s.after(0, n.proc.stop)
			s.runFor(2 * time.Second)
		}
	}
	s.runFor(scrubInterval + time.Second)
}
