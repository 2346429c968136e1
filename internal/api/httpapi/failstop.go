package httpapi

import (
	"context"
	"fmt"
	"runtime/debug"

	"github.com/quipudb/quipu/internal/store"
)

// failStop turns a panic in the store into a crash.
type failStop struct {
	onPanic func(p any, stack []byte) // the function crash, except in tests
}

// crashOnPanic terminates the process if the calling function is panicking. Defer it before every call
// to the store, including reads, because any call may commit other callers' writes on the calling
// goroutine. A panic there means that an invariant is broken. If net/http recovered it, the node would
// keep reporting ready but never commit again.
func (f *failStop) crashOnPanic() {
	if p := recover(); p != nil {
		f.onPanic(p, debug.Stack())
	}
}

// failStopBackend defers crashOnPanic before it calls the store.
type failStopBackend struct {
	Backend
	*failStop
}

func (f failStopBackend) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	defer f.crashOnPanic()
	f.Backend.Do(ctx, ops, groups, results)
}

func (f failStopBackend) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	defer f.crashOnPanic()
	return f.Backend.Read(ctx, ops, results)
}

func (f failStopBackend) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	defer f.crashOnPanic()
	return f.Backend.List(ctx, req)
}

func (f failStopBackend) Size(ctx context.Context, tenant string) (int64, error) {
	defer f.crashOnPanic()
	return f.Backend.Size(ctx, tenant)
}

// crash terminates the process by panicking on a new goroutine, where net/http cannot recover.
func crash(p any, stack []byte) {
	go panic(fmt.Sprintf("%v\n\n%s", p, stack))
	select {} // never send a response
}
