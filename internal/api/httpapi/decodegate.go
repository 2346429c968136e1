package httpapi

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/store"
)

// decodeGate limits the number of goroutines that decode large batches, and shares that capacity between
// tenants in round-robin order. Without it, a small request would wait in the Go scheduler for a 10 ms time
// slice of every such goroutine, each time that it became runnable.
//
// A request first takes one of its tenant's slots, and keeps it until it is decoded. It then takes a shared
// slot for decodeSlice operations at a time. A tenant thus has at most as many requests waiting for the
// shared slots as there are slots. No slot is held during I/O.
type decodeGate struct {
	shared  chan struct{}
	timeout time.Duration // limits the wait for a slot of the tenant

	mu      sync.Mutex
	tenants map[string]*tenantSlots // only tenants with requests at the gate
}

type tenantSlots struct {
	slots    chan struct{}
	requests int // guarded by decodeGate.mu
}

// decodeSlice is the number of operations that a request decodes per turn. The first turn needs no slot.
const decodeSlice = 128

// newDecodeGate returns a gate that leaves one CPU for all other work.
func newDecodeGate(timeout time.Duration) *decodeGate {
	return &decodeGate{shared: make(chan struct{}, max(runtime.GOMAXPROCS(0)-1, 1)), timeout: timeout, tenants: make(map[string]*tenantSlots)}
}

// decodeTicket is the state of one request at the gate. The caller must call release after decoding.
type decodeTicket struct {
	gate    *decodeGate
	tenant  string
	own     *tenantSlots // nil until the first turn has ended
	holding bool         // holds a slot of the tenant and a shared slot
}

var errDecodeBacklog = &quipu.Error{
	Code: quipu.CodeBusy, Message: "too many large requests of this tenant are waiting; nothing was applied",
}

// pace must be called after op, the operation at index i, has been decoded. If the request's turn has
// ended, it waits for the next turn.
func (t *decodeTicket) pace(ctx context.Context, i int, op *store.Op) error {
	if i == 0 || i%decodeSlice != 0 {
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
		if a := currentAccess(ctx); a == nil || a.Check(auth.RuleFor(op.Kind), op.Tenant) == quipu.CodeOK {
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

// release returns the ticket's slots. It is idempotent.
func (t *decodeTicket) release() {
	if t.holding {
		<-t.gate.shared
		<-t.own.slots
	}
	if t.own != nil {
		t.gate.leave(t.tenant)
	}
	t.own, t.holding = nil, false
}

func (g *decodeGate) join(tenant string) *tenantSlots {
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

func (g *decodeGate) leave(tenant string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	own := g.tenants[tenant]
	if own.requests--; own.requests == 0 {
		delete(g.tenants, tenant)
	}
}
