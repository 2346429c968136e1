package spread

import (
	"context"
	"fmt"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// findPosted returns the answers to those of some operations whose entry of a journal, or a
// later one, was posted before the counter was read. It reads after the counter's head: what
// is noted later changes that.
func (c *Counters) findPosted(ctx context.Context, n registry.Name, ops []Op, some []int) (map[registry.Posting]*Answer, error) {
	var reads []table.Read
	var postings []registry.Posting
	for _, k := range some {
		if p := ops[k].Posting; p.Number != 0 {
			reads = append(reads, p.Read(n.Key(family)))
			postings = append(postings, p)
		}
	}
	contents, err := c.readAgain(ctx, reads)
	if err != nil {
		return nil, err
	}
	found := make(map[registry.Posting]*Answer)
	for i, content := range contents {
		if len(content.Guarded) == 0 {
			continue
		}
		posted, code, answer, err := postings[i].Posted(content.Guarded[0].Value)
		if posted && err == nil {
			found[postings[i]], err = postedAnswer(code, answer)
		}
		if err != nil {
			return nil, fmt.Errorf("counter %q: %w", n.Name(), err)
		}
	}
	return found, nil
}

// postedAnswer reads the record of an operation that was posted, if it is still kept.
func postedAnswer(code quipu.Code, value []byte) (*Answer, error) {
	if code == quipu.CodeUnknown {
		return &Answer{Code: code, Replayed: true}, nil
	}
	r := fields.Read(value, formatVersion)
	first := readRecord(r)
	return &Answer{Code: code, Before: first.before, After: first.after, Replayed: true}, r.Err()
}
