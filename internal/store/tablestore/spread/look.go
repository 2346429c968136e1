package spread

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// looked is a counter as it was read, and what that says.
type looked struct {
	partition
	view
	err error // it can't be read or understood; the others can
}

// look returns what counters come to: all that was acknowledged before the call is in it.
// counted says that this node has written to them.
func (c *Counters) look(ctx context.Context, names []registry.Name, counted bool) (looks []looked, err error) {
	looks, err = c.fetch(ctx, names, false)
	for i := range looks {
		// What a life wrote that is being closed would go when it is closed, and may
		// not be shown before it is taken in. And a name that somebody has begun to make
		// a set, but where this node has counted, is a counter.
		for try := 0; looks[i].err == nil && (looks[i].open || looks[i].head.kind == claimedKind && counted); try++ {
			if looks[i].err = table.Pause(ctx, try); looks[i].err != nil {
				break
			}
			looks[i].err = c.change(ctx, names[i], func(at *looked, next *head) bool {
				if at.head.kind == claimedKind && counted {
					next.kind = counterKind
					return true
				}
				return at.open
			})
			if looks[i].err != nil {
				break
			}
			again, err := c.fetch(ctx, names[i:i+1], false)
			if err != nil {
				looks[i].err = err
				break
			}
			looks[i] = again[0]
		}
	}
	return looks, err
}

// fetch reads counters in one call: what makes their value, or all that a change of the head
// needs. One that can't be read has an error of its own, if others can: they wait for it for a
// while, and not until the end.
func (c *Counters) fetch(ctx context.Context, names []registry.Name, whole bool) (looks []looked, err error) {
	left := make([]int, len(names))
	for i := range left {
		left[i] = i
	}
	var holds patience
	for try := 0; len(left) > 0; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			err = fmt.Errorf("read %d counters: %w, %w", len(left), ended, err)
			if len(left) == len(names) {
				return nil, err
			}
			for _, i := range left {
				looks[i].err = err
			}
			break
		}
		asked := names
		if len(left) < len(names) {
			asked = make([]registry.Name, len(left))
			for k, i := range left {
				asked[k] = names[i]
			}
		}
		began := time.Now()
		var loss *redo.Loss
		if loss, err = c.recover(ctx); err != nil {
			continue
		}
		var found []looked
		if found, err = c.read(ctx, asked, whole, loss); err != nil {
			continue
		}
		if took := since(began); took > c.cfg.Grace/3 {
			err = fmt.Errorf("a read took %v", took)
			continue
		}
		closing, strangers := uint64(0), []uint64(nil)
		for k := range found {
			closing = max(closing, found[k].head.closing)
			strangers = found[k].strangers(c.registry, strangers)
		}
		if err = c.registry.Reach(ctx, closing, strangers); errors.Is(err, fields.ErrFormat) {
			for k := range found { // one is damaged: the others can be read
				if at := &found[k]; at.err == nil {
					at.err = c.registry.Reach(ctx, at.head.closing, at.strangers(c.registry, nil))
				}
			}
		} else if err != nil {
			continue
		}
		var failed []int
		for k, i := range left {
			at := &found[k]
			switch {
			case errors.Is(at.err, fields.ErrFormat): // it will not be another one the next time
				at.err = fmt.Errorf("counter %q of tenant %q: %w", names[i].Name(), names[i].Tenant(), at.err)
			case at.err != nil:
				err = at.err
				failed = append(failed, i)
			default:
				at.view = at.partition.look(c.registry)
				c.folder.notice(names[i], at)
				if at.head.revision > 0 {
					c.heads.put(names[i], at.head, at.settled == 0, loss) // else somebody has to meet what is to be deleted
				}
			}
		}
		if len(found) == len(names) {
			looks = found
		} else {
			for k, i := range left {
				looks[i] = found[k]
			}
		}
		if left = failed; len(failed) > 0 && len(failed) < len(names) && holds.over() {
			break
		}
	}
	return looks, nil
}

// read reads counters once: each is there, or has an error. It fails if the database has lost anything since
// that loss.
func (c *Counters) read(ctx context.Context, names []registry.Name, whole bool, loss *redo.Loss) ([]looked, error) {
	reads := make([]table.Read, len(names))
	for i, n := range names {
		reads[i] = table.Read{Key: n.Key(family), To: beyondHead, Plain: c.apart && !whole}
		if whole {
			reads[i].To = beyondIDs
		}
	}
	var known []*head
	if !whole {
		known = c.heads.recall(c.registry, names, reads)
	}
	contents, err := c.table.Read(ctx, reads)
	if contents == nil {
		return nil, err
	}
	if c.logs != nil && c.logs.LastLoss() != loss {
		return nil, errForgot
	}
	found := lookRoom.take(len(names))
	for i := range found {
		at := &found[i]
		if at.err = table.ReadError(err, i); at.err == nil {
			at.partition, at.err = parse(contents[i])
		}
	}
	if c.apart {
		if !whole {
			c.complete(ctx, names, found, known)
		}
		c.announceFound(ctx, names, found)
	}
	return found, nil
}

var errForgot = errors.New("the database may have lost what this node knows")

// recover has the node ask anew for what it knows of heads and lives, where the database may have lost
// some. It returns the last loss.
func (c *Counters) recover(ctx context.Context) (*redo.Loss, error) {
	if c.logs == nil {
		return nil, nil
	}
	loss := c.logs.LastLoss()
	if c.heads.lastLoss() == loss {
		return loss, nil
	}
	select {
	case c.recovering <- struct{}{}:
		defer func() { <-c.recovering }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if loss = c.logs.LastLoss(); c.heads.lastLoss() == loss {
		return loss, nil // another has done it meanwhile
	}
	if err := c.registry.Recover(ctx); err != nil {
		return nil, err
	}
	c.heads.forget(loss)
	return loss, nil
}

// patience is how long counters of a flight wait for others that fail. It begins when it is
// first asked.
type patience struct{ began time.Time }

const mostPatience = time.Second

func (p *patience) over() bool {
	if p.began.IsZero() {
		p.began = time.Now()
	}
	return time.Since(p.began) > mostPatience
}

// since is how long ago that was, by the clock that is further on: the monotonic one
// may stand still while a machine sleeps.
func since(t time.Time) time.Duration {
	now := time.Now()
	return max(now.Sub(t), now.Round(0).Sub(t.Round(0)))
}
