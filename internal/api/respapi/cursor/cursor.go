// Package cursor maps the integer cursors of SCAN and SSCAN to positions in a listing.
//
// A position is a name of up to 512 bytes, which does not fit in the integer that Redis clients expect.
// The node that issues a cursor therefore keeps the position in memory, and other nodes ask it over the
// peer port. A cursor has 53 bits, so that it is exact even in clients that parse it as a float64:
//
//	48 bits  a random handle
//	 5 bits  the issuer's tag, which is a hash of its node name
//
// Nodes can have the same tag, and are then all asked. Handles are random rather than sequential, so
// that a cursor from another node or from before a restart is unknown instead of naming another position.
// Such a cursor matches one of the at most 2^15 entries of a table with a probability of at most 2^-33.
package cursor

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
)

const (
	cursorBits = 53
	numTags    = 1 << 5

	// retained is the minimum number of unused cursors, and of used cursors, that a Table keeps.
	retained = 1 << 13

	// maxCallsPerNode limits the concurrent calls to one issuer. The 15 other members of the largest cluster
	// together stay below the 64 calls that a peer port accepts.
	maxCallsPerNode = 4

	// callPrefix starts a request to resolve a cursor. The fields of a key follow, as big-endian integers.
	// The response is the position, or empty if the cursor is unknown.
	callPrefix = "cursor/1:"
)

// Errors returned by Table.Resolve. They are sent to clients.
var (
	errUnknown = errors.New("it has expired or belongs to another scan; restart the scan from 0")
	errNoPeers = errors.New("this node did not issue it and has no peers to ask; " +
		"send all pages of a scan to the same node")
)

// Peers gives a Table access to the other nodes of its cluster. It must be safe for concurrent use.
type Peers interface {
	// Addrs returns the peer addresses of the cluster's nodes, by name. It may include this node.
	Addrs() map[string]string
	// Call passes request to Table.HandleCall on the node at addr, and returns the response.
	Call(ctx context.Context, addr string, request []byte) ([]byte, error)
}

// Scan identifies a listing. A cursor is valid only for the listing that it was issued for.
type Scan struct {
	Tenant string
	Set    string // empty for the tenant's keys
}

// key identifies a position. Nodes exchange keys, so all processes must compute the same scanHash.
type key struct{ cursor, scanHash uint64 }

func newKey(cursor uint64, scan Scan) key {
	return key{cursor, xxhash.Sum64String(scan.Tenant + "\x00" + scan.Set)} // names cannot contain NUL
}

// Table issues and resolves the cursors of one node. It is safe for concurrent use.
type Table struct {
	node  string
	peers Peers // nil if the node has no peer port

	mu sync.Mutex
	// callSlots has a semaphore for each node, so that a hung node delays only its own cursors.
	callSlots map[string]chan struct{}
	// A cursor moves from unused to used when it is first resolved, and is then needed only for retries.
	// A scan has one unused cursor at a time, so a fast scan does not evict the cursor of a slow scan.
	unused, used positions
	issued       uint64 // the number of cursors so far
}

// NewTable returns an empty table for the named node. If peers is nil, only this node's cursors resolve.
func NewTable(node string, peers Peers) *Table {
	return &Table{
		node:      node,
		peers:     peers,
		callSlots: make(map[string]chan struct{}),
		unused:    make(positions),
		used:      make(positions),
	}
}

func tagOf(node string) uint64 { return uint64(crc32.ChecksumIEEE([]byte(node))) % numTags }

// Issue returns a new, nonzero cursor for a position in scan. The position must not be empty.
func (t *Table) Issue(scan Scan, position string) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	for {
		k := newKey(rand.Uint64N(1<<cursorBits/numTags)*numTags+tagOf(t.node), scan)
		if k.cursor != 0 && t.unused[k].position == "" && t.used[k].position == "" {
			t.issued++
			t.unused.put(k, entry{strings.Clone(position), xxhash.Sum64String(scan.Tenant), t.issued})
			return k.cursor
		}
	}
}

// Resolve returns the position of a cursor that any node issued for scan.
func (t *Table) Resolve(ctx context.Context, scan Scan, cursor uint64) (position string, err error) {
	k := newKey(cursor, scan)
	if position := t.lookup(k); position != "" {
		return position, nil
	}
	if t.peers == nil {
		if cursor%numTags != tagOf(t.node) {
			return "", errNoPeers
		}
		return "", errUnknown
	}
	return t.askPeers(ctx, k)
}

// askPeers asks every other node that has the cursor's tag to resolve k. The calls are concurrent, so
// that a hung node cannot hide the response of the issuer.
func (t *Table) askPeers(ctx context.Context, k key) (position string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		node     string
		position []byte
		err      error
	}
	addrs := t.peers.Addrs()
	results, calls := make(chan result, len(addrs)), 0
	for node, addr := range addrs {
		if node != t.node && tagOf(node) == k.cursor%numTags {
			calls++
			go func() {
				position, err := t.call(ctx, t.slotsOf(node, addrs), addr, k)
				results <- result{node, position, err}
			}()
		}
	}
	err = errUnknown
	for range calls {
		switch r := <-results; {
		case r.err != nil:
			err = fmt.Errorf("node %q, which may have issued it, did not respond; retry, or restart the scan from 0", r.node)
		case len(r.position) > 0:
			return string(r.position), nil
		}
	}
	return "", err
}

// slotsOf returns the semaphore of a node. It drops the semaphores of nodes that are no longer in addrs.
func (t *Table) slotsOf(node string, addrs map[string]string) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.callSlots[node] == nil {
		maps.DeleteFunc(t.callSlots, func(node string, _ chan struct{}) bool { return addrs[node] == "" })
		t.callSlots[node] = make(chan struct{}, maxCallsPerNode)
	}
	return t.callSlots[node]
}

// call waits for a free slot and asks the node at addr to resolve k.
func (t *Table) call(ctx context.Context, slots chan struct{}, addr string, k key) ([]byte, error) {
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	request := binary.BigEndian.AppendUint64([]byte(callPrefix), k.cursor)
	return t.peers.Call(ctx, addr, binary.BigEndian.AppendUint64(request, k.scanHash))
}

// HandleCall responds to another node's request to resolve a cursor. It returns false for any other
// request.
func (t *Table) HandleCall(request []byte) (response []byte, ok bool) {
	fields, ok := bytes.CutPrefix(request, []byte(callPrefix))
	if !ok || len(fields) != 16 {
		return nil, false
	}
	return []byte(t.lookup(key{binary.BigEndian.Uint64(fields), binary.BigEndian.Uint64(fields[8:])})), true
}

// lookup returns the position of one of this node's cursors, or "", and marks the cursor as used.
func (t *Table) lookup(k key) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, ok := t.unused[k]; ok {
		delete(t.unused, k)
		t.used.put(k, e)
	}
	return t.used[k].position
}

// positions keeps at least its retained newest entries, and at most twice as many.
type positions map[key]entry

type entry struct {
	position   string
	tenantHash uint64
	sequence   uint64 // higher for a newer cursor
}

func (p positions) put(k key, e entry) {
	if len(p) == 2*retained {
		p.evict()
	}
	p[k] = e
}

// evict deletes half of the older entries. It takes them from the tenants that have the most, so that a tenant
// cannot expire the cursors of others.
func (p positions) evict() {
	type candidate struct {
		key
		entry
		newer int // the number of newer entries of the same tenant
	}
	all := make([]candidate, 0, len(p))
	for k, e := range p {
		all = append(all, candidate{key: k, entry: e})
	}
	slices.SortFunc(all, func(a, b candidate) int { return cmp.Compare(b.sequence, a.sequence) })
	counts := make(map[uint64]int)
	for i := range all {
		all[i].newer = counts[all[i].tenantHash]
		counts[all[i].tenantHash]++
	}
	older := all[retained:]
	slices.SortStableFunc(older, func(a, b candidate) int { return cmp.Compare(a.newer, b.newer) })
	for _, c := range older[len(older)/2:] {
		delete(p, c.key)
	}
}
