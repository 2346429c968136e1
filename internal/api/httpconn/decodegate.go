package httpconn

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// DecodeGate limits the number of goroutines that decode large batches, and shares that capacity between
// tenants in round-robin order. Without it, a small request would wait in the Go scheduler for a 10 ms time
// slice of every such goroutine, each time that it became runnable.
//
// A request first takes one of its tenant's slots, and keeps it until it is decoded. It then takes a shared
// slot for DecodeSlice operations at a time. A tenant thus has at most as many requests waiting for the
// shared slots as there are slots. No slot is held during I/O.
type DecodeGate struct {
	shared    chan struct{}
	timeout   time.Duration
	mayAccess AccessFunc

	mu      sync.Mutex
	tenants map[string]*tenantSlots // only tenants with requests at the gate
}

type tenantSlots struct {
	slots    chan struct{}
	requests int // guarded by DecodeGate.mu
}

// DecodeSlice is the number of operations that a request decodes per turn. The first turn needs no slot.
const DecodeSlice = 128

// AccessFunc reports whether the caller in ctx may apply an operation of some kind to a tenant.
type AccessFunc func(ctx context.Context, kind store.Kind, tenant string) bool

// NewDecodeGate returns a gate at which up to slots requests decode at a time. timeout limits a
// request's wait for a slot of its tenant. The gate is safe for concurrent use.
func NewDecodeGate(slots int, timeout time.Duration, mayAccess AccessFunc) *DecodeGate {
	return &DecodeGate{
		shared: make(chan struct{}, slots), timeout: timeout, mayAccess: mayAccess,
		tenants: make(map[string]*tenantSlots),
	}
}

// Ticket returns a ticket for one request. It does not wait.
func (g *DecodeGate) Ticket() DecodeTicket { return DecodeTicket{gate: g} }

// DecodeTicket is the state of one request at the gate. The caller must call Release after decoding.
type DecodeTicket struct {
	gate    *DecodeGate
	tenant  string
	own     *tenantSlots // nil until the first turn has ended
	holding bool         // holds a slot of the tenant and a shared slot
}

var errDecodeBacklog = &quipu.Error{
	Code: quipu.CodeBusy, Message: "too many large requests of this tenant are waiting; nothing was applied",
}

// Pace must be called after op, the operation at index i, has been decoded. If the request's turn has
// ended, it waits for the next turn. It fails with quipu.CodeBusy after a timeout, or if ctx is done.
func (t *DecodeTicket) Pace(ctx context.Context, i int, op *store.Op) error {
	if i == 0 || i%DecodeSlice != 0 {
		return nil
	}
	if ctx.Err() != nil {
		return errDecodeBacklog // the client has given up
	}
	if t.holding {
		<-t.gate.shared
		runtime.Gosched() // the remaining CPU may be busy applying a batch
	} else {
		// A caller must not be able to occupy the slots of a tenant that it cannot access.
		if t.gate.mayAccess(ctx, op.Kind, op.Tenant) {
			t.tenant = op.Tenant
		}
		t.own = t.gate.join(t.tenant)
		select {
		case t.own.slots <- struct{}{}:
		case <-ctx.Done():
			return errDecodeBacklog
		case <-time.After(t.gate.timeout):
			return errDecodeBacklog
		}
	}
	t.gate.shared <- struct{}{}
	t.holding = true
	return nil
}

// Release returns the ticket's slots. It is idempotent.
func (t *DecodeTicket) Release() {
	if t.holding {
		<-t.gate.shared
		<-t.own.slots
	}
	if t.own != nil {
		t.gate.leave(t.tenant)
	}
	t.own, t.holding = nil, false
}

func (g *DecodeGate) join(tenant string) *tenantSlots {
	g.mu.Lock()
	defer g.mu.Unlock()
	own := g.tenants[tenant]
	if own == nil {
		own = &tenantSlots{slots: make(chan struct{}, cap(g.shared))}
		g.tenants[tenant] = own
	}
	own.requests++
	return own
}

func (g *DecodeGate) leave(tenant string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	own := g.tenants[tenant]
	if own.requests--; own.requests == 0 {
		delete(g.tenants, tenant)
	}
}
