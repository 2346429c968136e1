package tablestore

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// familyNames has the directory: for each tenant directoryParts partitions, whose plain
// cells are the names that were ever written to, and for the tenant "" the tenants
// themselves.
const (
	familyNames    = 'D'
	directoryParts = 32
)

// directory lists names. A name is put there before the first write to it is
// acknowledged, by every node that touches it for the first time. It stays when it is
// deleted, so that whether it exists only its value tells; but what the database has
// forgotten altogether is dropped. A name goes to a partition by its
// hash, and a list merges them, so that no partition becomes hot or large for the order
// in which names are made.
type directory struct {
	table table.Table
	now   func() time.Time
}

func partition(tenant string, n int) table.Key {
	return table.Key{Family: familyNames, ID: tenant + "\x00" + string([]byte{byte(n)})}
}

// partitionOf is the same in every process, for ever.
func partitionOf(name string) int {
	h := fnv.New32a()
	h.Write([]byte(name))
	return int(h.Sum32() % directoryParts)
}

// put returns when all of the names are in the directory.
func (d *directory) put(ctx context.Context, tenant string, names []string) error {
	var cells [directoryParts][]table.Cell
	for _, name := range names {
		n := partitionOf(name)
		cells[n] = append(cells[n], table.Cell{Name: name, Value: []byte{}})
	}
	var writes []table.Write
	stamp := d.now().UnixMicro()
	for n := range cells {
		for chunk := range slices.Chunk(cells[n], table.MaxWrite) {
			writes = append(writes, table.Write{Key: partition(tenant, n), Cells: chunk, Stamp: stamp})
		}
	}
	return d.write(ctx, writes)
}

// listedFor is how long a name stays listed at least after somebody has put it there. It
// is far longer than a node relies on that (factsHold).
const listedFor = 24 * time.Hour

// drop takes out names that nobody has used for long. One that is being made again stays:
// who makes it puts it there anew.
func (d *directory) drop(ctx context.Context, names []registry.Name) error {
	cells := make(map[table.Key][]table.Cell)
	for _, n := range names {
		key := partition(n.Tenant(), partitionOf(n.Name()))
		cells[key] = append(cells[key], table.Cell{Name: n.Name()})
	}
	writes := make([]table.Write, 0, len(cells))
	for key, some := range cells {
		writes = append(writes, table.Write{Key: key, Cells: some, Stamp: d.now().Add(-listedFor).UnixMicro(), Delete: true})
	}
	return d.write(ctx, writes)
}

func (d *directory) write(ctx context.Context, writes []table.Write) error {
	return writeAll(ctx, d.table, writes)
}

// writeAll writes until all was written, or ctx ends.
func writeAll(ctx context.Context, t table.Table, writes []table.Write) error {
	return again(ctx, func() error {
		errs := t.Write(ctx, writes)
		var failed []table.Write
		for i, err := range errs {
			if err != nil {
				failed = append(failed, writes[i])
			}
		}
		writes = failed
		return errors.Join(errs...)
	})
}

// page returns at most n names in byte order: those behind after that begin with the
// prefix. more says that others may follow the last one.
func (d *directory) page(ctx context.Context, tenant, prefix, after string, n int) (names []string, more bool, err error) {
	from, to := prefix, prefixEnd(prefix)
	if after != "" {
		from = max(from, after+"\x00")
	}
	if to != "" && from >= to {
		return nil, false, nil
	}
	each := n/directoryParts*2 + 8
	reads := make([]table.Read, directoryParts)
	for i := range reads {
		reads[i] = table.Read{Key: partition(tenant, i), From: from, To: to, Limit: each, Plain: true}
	}
	var contents []table.Content
	err = again(ctx, func() (err error) {
		contents, err = d.table.Read(ctx, reads)
		return err
	})
	if err != nil {
		return nil, false, err
	}
	// Where a partition has more than was read, the names are complete only up to its
	// last one.
	complete := ""
	for _, c := range contents {
		for _, cell := range c.Plain {
			names = append(names, cell.Name)
		}
		if len(c.Plain) == each {
			if last := c.Plain[each-1].Name; !more || last < complete {
				more, complete = true, last
			}
		}
	}
	slices.Sort(names)
	if more {
		at, _ := slices.BinarySearchFunc(names, complete, func(a, b string) int { return cmp.Or(strings.Compare(a, b), -1) })
		names = names[:at]
	}
	if len(names) > n {
		names, more = names[:n], true
	}
	return names, more, nil
}

// sample returns at most n names of one partition, each with the same chance.
func (d *directory) sample(ctx context.Context, tenant string, part, n int) ([]string, error) {
	var names []string
	read := table.Read{Key: partition(tenant, part), Limit: table.MaxWrite, Plain: true}
	for seen := 0; ; {
		var page []table.Content
		err := again(ctx, func() (err error) {
			page, err = d.table.Read(ctx, []table.Read{read})
			return err
		})
		if err != nil {
			return nil, err
		}
		for _, c := range page[0].Plain {
			seen++
			if len(names) < n {
				names = append(names, c.Name)
			} else if at := rand.IntN(seen); at < n {
				names[at] = c.Name
			}
			read.From = c.Name + "\x00"
		}
		if len(page[0].Plain) < read.Limit {
			return names, nil
		}
	}
}

// prefixEnd is the first string behind all that begin with a prefix of valid UTF-8,
// empty if there is no prefix.
func prefixEnd(prefix string) string {
	if prefix == "" {
		return ""
	}
	b := []byte(prefix)
	b[len(b)-1]++ // no byte of UTF-8 is 0xff
	return string(b)
}
