package zklease

import (
	"errors"
	"fmt"
	"net/url"

	"github.com/go-zookeeper/zk"

	"github.com/quipudb/quipu/internal/lease"
)

// client is one session.
type client struct {
	*zk.Conn
	folder string
}

// view is what was held at one time.
type view struct {
	folder zk.Stat // changes with each lease that begins or ends
	held   []lease.Sighting
}

// look returns what is held now; it reads the leases only if some have changed since
// the last view.
func (c client) look(last view) (view, error) {
	// A server may be behind, and another one than before.
	if _, err := c.Sync(c.folder); err != nil {
		return view{}, err
	}
	names, folder, err := c.Children(c.folder)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return view{}, nil // nobody has taken a lease yet
	case err != nil:
		return view{}, err
	case *folder == last.folder:
		return last, nil
	}
	now := view{folder: *folder}
	for _, name := range names {
		z, err := c.read(c.folder + "/" + name)
		if err != nil {
			return view{}, err
		}
		node, err := url.PathUnescape(name)
		if z == nil || z.Claim == (lease.Claim{}) || err != nil {
			continue // it has just gone, or no node has written it
		}
		now.held = append(now.held, lease.Sighting{Holder: lease.Holder{Node: node, Incarnation: z.Incarnation}, Since: z.made})
	}
	return now, nil
}

// znode is a lease as it lies in ZooKeeper.
type znode struct {
	lease.Claim
	session int64 // whose end is its end
	made    int64 // the transaction that made it
}

// read returns nil if there is nothing at the path.
func (c client) read(path string) (*znode, error) {
	data, stat, err := c.Get(path)
	if errors.Is(err, zk.ErrNoNode) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &znode{lease.DecodeClaim(data), stat.EphemeralOwner, stat.Czxid}, nil
}

// change does what plan makes of the znode that is at the path now, nil for none; it
// looks again if another change was faster.
func (c client) change(path string, plan func(now *znode, session int64) ([]any, error)) error {
	for {
		if _, err := c.Sync(c.folder); err != nil {
			return err
		}
		_, folder, err := c.Get(c.folder)
		if errors.Is(err, zk.ErrNoNode) {
			if err := c.makeFolder(); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		now, err := c.read(path)
		if err != nil {
			return err
		}
		steps, err := plan(now, c.SessionID())
		if err != nil || len(steps) == 0 {
			return err
		}
		_, err = c.Multi(append(steps, &zk.SetDataRequest{Path: c.folder, Version: folder.Version})...)
		if !errors.Is(err, zk.ErrBadVersion) && !errors.Is(err, zk.ErrNoNode) && !errors.Is(err, zk.ErrNodeExists) {
			return err
		}
	}
}

func (c client) makeFolder() error {
	for end := 1; end <= len(c.folder); end++ {
		if end < len(c.folder) && c.folder[end] != '/' {
			continue
		}
		_, err := c.Create(c.folder[:end], nil, 0, zk.WorldACL(zk.PermAll))
		if err != nil && !errors.Is(err, zk.ErrNodeExists) {
			return fmt.Errorf("make %s: %w", c.folder[:end], err)
		}
	}
	return nil
}
