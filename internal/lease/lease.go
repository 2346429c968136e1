// Package lease defines the interfaces for failure detection. Each incarnation of a node, that is,
// each run of it, holds a lease from a service: etcd (etcdlease) or ZooKeeper (zklease). Other nodes poll
// the list of leases, and learn of a failure when the lease ends, whether it expires, is released or is
// taken over.
//
// The incarnation that has a lease is its holder. An epoch is a number that increases with each
// incarnation of a node. A claim is the value that etcd or ZooKeeper stores for a lease: the holder's
// incarnation and epoch.
//
// An unreachable service is not the same as a lost lease. During an outage no lease is reported as
// lost, and nodes keep serving. The correctness of counters never depends on leases, which only
// determine how quickly a failure is noticed.
//
// Every implementation must pass the conformance suite in package leasetest.
package lease

import (
	"context"
	"errors"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// Holder identifies one incarnation of a node.
type Holder struct{ Node, Incarnation string }

// ErrSuperseded means that a newer incarnation of the node holds the lease.
var ErrSuperseded = errors.New("a newer incarnation of this node holds the lease")

// Acquirer acquires leases. It is safe for concurrent use.
type Acquirer interface {
	// Acquire acquires a lease for h and renews it until it is released or lost. The epoch orders a
	// node's incarnations. Acquire takes the lease over from a lower epoch, and returns ErrSuperseded
	// if a higher epoch holds it. After any other error the outcome is unknown, and it is safe to
	// retry.
	Acquire(ctx context.Context, h Holder, epoch uint64) (Lease, error)
}

// Lease is an acquired lease.
type Lease interface {
	// Lost returns a channel that is closed when the service confirms that the lease has ended. An
	// outage alone does not close it.
	Lost() <-chan struct{}
	// Release ends the lease, so that other nodes need not wait for it to expire. If Release fails, the
	// lease still expires.
	Release(ctx context.Context) error
}

const (
	retryDelay     = time.Second
	releaseTimeout = 2 * time.Second
)

// Hold holds a lease for h until ctx is done, and then releases it. It reacquires a lost lease and
// retries while the service is unavailable. It returns early only with ErrSuperseded, after which the
// incarnation should stop serving.
func Hold(ctx context.Context, acquirer Acquirer, h Holder, epoch uint64) error {
	for {
		start := time.Now()
		l, err := acquirer.Acquire(ctx, h, epoch)
		switch {
		case err == nil:
			select {
			case <-l.Lost():
				if time.Since(start) > retryDelay {
					continue
				}
				// The lease was lost immediately. Wait before retrying, to avoid a busy loop.
			case <-ctx.Done():
				releaseCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
				defer cancel()
				_ = l.Release(releaseCtx) // on failure, the lease expires
				return ctx.Err()
			}
		case errors.Is(err, ErrSuperseded):
			return err
		}
		if !background.Sleep(ctx, retryDelay) {
			return ctx.Err()
		}
	}
}
