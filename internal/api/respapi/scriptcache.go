package respapi

import (
	"math"
	"strings"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/quipudb/quipu/internal/api/respapi/script"
)

// scriptCache holds the compiled scripts of each tenant. A tenant that exceeds its own limit loses
// its least recently used script. If the total is too large, the least recently used tenant does.
// It is safe for concurrent use.
type scriptCache struct {
	maxBytes, maxTenantBytes int

	mu      sync.Mutex
	tenants *simplelru.LRU[string, *tenantScripts] // only tenants that have a script
	bytes   int
}

type tenantScripts struct {
	name    string
	scripts *simplelru.LRU[digest, *script.Script]
	bytes   int
}

func newScriptCache(maxBytes, maxTenantBytes int) *scriptCache {
	return &scriptCache{
		maxBytes:       maxBytes,
		maxTenantBytes: maxTenantBytes,
		tenants:        newLRU[string, *tenantScripts](),
	}
}

func newLRU[K comparable, V any]() *simplelru.LRU[K, V] {
	lru, _ := simplelru.NewLRU[K, V](math.MaxInt, nil) // fails only if the size is not positive
	return lru
}

// get returns a script, or nil.
func (c *scriptCache) get(tenant string, d digest) (s *script.Script) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t, ok := c.tenants.Get(tenant); ok {
		s, _ = t.scripts.Get(d)
	}
	return s
}

// add stores a script. It never evicts that script, even if the script alone exceeds a limit.
func (c *scriptCache) add(tenant string, d digest, s *script.Script) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t, ok := c.tenants.Get(tenant)
	if !ok {
		t = &tenantScripts{name: strings.Clone(tenant), scripts: newLRU[digest, *script.Script]()}
	}
	if t.scripts.Contains(d) {
		return
	}
	for t.bytes > 0 && t.bytes+s.Size > c.maxTenantBytes {
		c.evict(t)
	}
	for c.bytes > 0 && c.bytes+s.Size > c.maxBytes {
		_, oldest, _ := c.tenants.GetOldest()
		c.evict(oldest)
	}
	c.tenants.Add(t.name, t)
	t.scripts.Add(d, s)
	t.bytes += s.Size
	c.bytes += s.Size
}

// evict removes the least recently used script of t.
func (c *scriptCache) evict(t *tenantScripts) {
	_, s, _ := t.scripts.RemoveOldest()
	t.bytes -= s.Size
	c.bytes -= s.Size
	if t.scripts.Len() == 0 {
		c.tenants.Remove(t.name)
	}
}

// flush removes the scripts of a tenant.
func (c *scriptCache) flush(tenant string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t, ok := c.tenants.Peek(tenant); ok {
		c.bytes -= t.bytes
		c.tenants.Remove(tenant)
	}
}
