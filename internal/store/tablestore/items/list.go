package items

import (
	"context"

	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// digits are those of paths.
const digits = "0123456789abcdef"

// buckets reads the heads of all buckets of a set: in one go where it is known which
// are frozen, else level by level. It notes which are.
func (s *Sets) buckets(ctx context.Context, n registry.Name, frozen tree) ([]*bucket, error) {
	var all, next []*bucket
	add := func(path string) { next = append(next, &bucket{path: path, key: bucketKey(n, path)}) }
	split := func(path string) {
		for i := range digits {
			add(path + digits[i:i+1])
		}
	}
	add("")
	for path := range frozen {
		split(path)
	}
	for len(next) > 0 {
		level := next
		next = nil
		reads := make([]table.Read, len(level))
		for i, b := range level {
			reads[i] = guard.HeadRead(b.key)
		}
		contents, err := s.table.Read(ctx, reads)
		if err != nil {
			return nil, err
		}
		for i, b := range level {
			if err := b.read(contents[i]); err != nil {
				return nil, err
			}
			switch {
			case b.frozen && !frozen[b.path]:
				frozen.note(b)
				split(b.path)
			case !b.frozen && frozen[b.path]:
				frozen.note(b)
				return s.buckets(ctx, n, frozen)
			}
		}
		all = append(all, level...)
	}
	return all, nil
}

func (s *Sets) count(ctx context.Context, n registry.Name, frozen tree) (int64, error) {
	buckets, err := s.buckets(ctx, n, frozen)
	total := int64(0)
	for _, b := range buckets {
		total += b.count
	}
	return total, err
}

// source is a bucket from which a list takes items.
type source struct {
	from  string   // the cell from which on to read
	items []string // read and not yet taken
	ended bool
}

// List returns the items of a set in byte order that begin with prefix and come after
// a given one, at most limit, and whether there are more. Items that come or go
// meanwhile are in it or not.
func (s *Sets) List(ctx context.Context, n registry.Name, prefix, after string, limit int) (items []string, more bool, err error) {
	buckets, err := s.buckets(ctx, n, make(tree))
	if err != nil {
		return nil, false, err
	}
	from, to := itemCell(prefix), []byte(itemCell(prefix))
	if cell := itemCell(after) + "\x00"; after != "" && cell > from {
		from = cell
	}
	for to[len(to)-1] == 0xff { // an item cell begins with a lower one
		to = to[:len(to)-1]
	}
	to[len(to)-1]++
	sources := make([]source, len(buckets))
	for i := range sources {
		sources[i].from = from
	}
	// Each bucket has about the same part of the page; a few are read again.
	part := 2*(limit+1)/len(buckets) + 8
	for len(items) <= limit {
		first, ok := lowest(sources)
		switch {
		case !ok:
			if err := s.fill(ctx, buckets, sources, string(to), part); err != nil {
				return nil, false, err
			}
			continue
		case first == nil:
			return items, false, nil
		}
		// An item can be seen twice if it was removed and added again meanwhile.
		if item := first.items[0]; len(items) == 0 || items[len(items)-1] != item {
			items = append(items, item)
		}
		first.items = first.items[1:]
	}
	return items[:limit], true, nil
}

// fill reads on where nothing is left.
func (s *Sets) fill(ctx context.Context, buckets []*bucket, sources []source, to string, part int) error {
	var (
		reads []table.Read
		of    []*source
	)
	for i := range sources {
		if src := &sources[i]; len(src.items) == 0 && !src.ended {
			reads = append(reads, table.Read{Key: buckets[i].key, From: src.from, To: to, Limit: part, Guarded: true})
			of = append(of, src)
		}
	}
	contents, err := s.table.Read(ctx, reads)
	if err != nil {
		return err
	}
	for i, content := range contents {
		for _, cell := range content.Guarded {
			of[i].items = append(of[i].items, cell.Name[1:])
			of[i].from = cell.Name + "\x00"
		}
		of[i].ended = len(content.Guarded) < part
	}
	return nil
}

// lowest returns the source that has the first item of all, nil if all have ended; ok is
// false if it can't be told before one is read on.
func lowest(sources []source) (first *source, ok bool) {
	for i := range sources {
		switch src := &sources[i]; {
		case len(src.items) == 0 && !src.ended:
			return nil, false
		case len(src.items) == 0:
		case first == nil || src.items[0] < first.items[0]:
			first = src
		}
	}
	return first, true
}
