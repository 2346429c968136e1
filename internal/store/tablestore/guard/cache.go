package guard

import (
	"context"
	"sync"
)

// Cache keeps a value for each of the keys used last, and gives it to one user at a
// time. It is safe for concurrent use.
type Cache[K comparable, V any] struct {
	most int

	mu      sync.Mutex
	entries map[K]*entry[V]
}

type entry[V any] struct {
	users int           // those that have it and wait for it; Cache.mu
	taken chan struct{} // full while somebody has it
	value V             // of who has it
}

// NewCache returns a cache of about so many keys; those in use stay in any case.
func NewCache[K comparable, V any](most int) *Cache[K, V] {
	return &Cache[K, V]{most: most, entries: make(map[K]*entry[V])}
}

// Lock returns the value of a key, the zero value if there is none, for the caller
// alone until it calls Unlock. It fails only if ctx ends first.
func (c *Cache[K, V]) Lock(ctx context.Context, key K) (*V, error) {
	c.mu.Lock()
	e := c.entries[key]
	if e == nil {
		e = &entry[V]{taken: make(chan struct{}, 1)}
		c.entries[key] = e
	}
	e.users++
	c.mu.Unlock()
	select {
	case e.taken <- struct{}{}:
		return &e.value, nil
	case <-ctx.Done():
		c.mu.Lock()
		e.users--
		c.mu.Unlock()
		return nil, ctx.Err()
	}
}

// Unlock gives a key back.
func (c *Cache[K, V]) Unlock(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	<-e.taken
	e.users--
	if len(c.entries) <= c.most {
		return
	}
	looked := 0
	for k, e := range c.entries {
		if e.users == 0 {
			delete(c.entries, k)
		}
		if looked++; looked == evictLook || len(c.entries) <= c.most {
			return
		}
	}
}

// evictLook bounds the keys that are looked at for eviction at an Unlock.
const evictLook = 8
