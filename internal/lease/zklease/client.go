package zklease

import (
	"errors"
	"fmt"
	"net/url"

	"github.com/go-zookeeper/zk"

	"github.com/quipudb/quipu/internal/lease"
)

// client accesses one cluster's leases through a ZooKeeper connection.
type client struct {
	*zk.Conn
	parent string
}

// snapshot is the set of leases held at one time.
type snapshot struct {
	parentStat zk.Stat           // changes whenever a lease is created or deleted
	holders    map[string]string // incarnation by node
}

// list returns the current leases. It reads the individual znodes only if the parent has changed since
// the last snapshot.
func (c client) list(last snapshot) (snapshot, error) {
	// Sync, because we may have reconnected to a server that lags behind.
	if _, err := c.Sync(c.parent); err != nil {
		return snapshot{}, err
	}
	names, parentStat, err := c.Children(c.parent)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return snapshot{}, nil // no lease has been acquired yet
	case err != nil:
		return snapshot{}, err
	case *parentStat == last.parentStat:
		return last, nil
	}

	current := snapshot{parentStat: *parentStat, holders: make(map[string]string)}
	for _, name := range names {
		z, err := c.read(c.parent + "/" + name)
		if err != nil {
			return snapshot{}, err
		}
		node, err := url.PathUnescape(name)
		if z == nil || z.Claim == (lease.Claim{}) || err != nil {
			continue // just deleted, or not written by Quipu
		}
		current.holders[node] = z.Incarnation
	}
	return current, nil
}

// znode is a lease as stored in ZooKeeper.
type znode struct {
	lease.Claim
	session int64 // the session that owns the ephemeral znode
}

// read returns the lease at path, or nil if there is none.
func (c client) read(path string) (*znode, error) {
	data, stat, err := c.Get(path)
	if errors.Is(err, zk.ErrNoNode) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &znode{lease.DecodeClaim(data), stat.EphemeralOwner}, nil
}

// update performs an optimistic read-modify-write. It passes the znode at path, or nil, to plan and
// runs the returned operations in one transaction. It retries after a conflict.
func (c client) update(path string, plan func(current *znode, session int64) ([]any, error)) error {
	for {
		if _, err := c.Sync(c.parent); err != nil {
			return err
		}
		_, parentStat, err := c.Get(c.parent)
		if errors.Is(err, zk.ErrNoNode) {
			if err := c.createParent(); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}

		current, err := c.read(path)
		if err != nil {
			return err
		}
		ops, err := plan(current, c.SessionID())
		if err != nil || len(ops) == 0 {
			return err
		}

		// The conditional write to the parent fails if another update has run since the reads above.
		_, err = c.Multi(append(ops, &zk.SetDataRequest{Path: c.parent, Version: parentStat.Version})...)
		conflict := errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNoNode) || errors.Is(err, zk.ErrNodeExists)
		if !conflict {
			return err
		}
	}
}

// createParent creates the parent znode and any missing ancestors.
func (c client) createParent() error {
	for end := 1; end <= len(c.parent); end++ {
		if end < len(c.parent) && c.parent[end] != '/' {
			continue
		}
		_, err := c.Create(c.parent[:end], nil, 0, zk.WorldACL(zk.PermAll))
		if err != nil && !errors.Is(err, zk.ErrNodeExists) {
			return fmt.Errorf("create %s: %w", c.parent[:end], err)
		}
	}
	return nil
}
