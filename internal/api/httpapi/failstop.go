package httpapi

import (
	"context"
	"fmt"
	"runtime/debug"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// crashOnPanic terminates the process if the calling function is panicking. Defer it before every call
// to the store, including reads, because any call may commit other callers' writes on the calling
// goroutine. A panic there means that an invariant is broken. If net/http recovered it, the node would
// keep reporting ready but never commit again.
func (s *Server) crashOnPanic() {
	if p := recover(); p != nil {
		s.onPanic(p, debug.Stack())
	}
}

// failStopBackend and failStopIDMigrator defer crashOnPanic before they call the store.
type (
	failStopBackend struct {
		Backend
		s *Server
	}
	failStopIDMigrator struct {
		ids store.IDMigrator
		s   *Server
	}
)

func (f failStopBackend) Do(ctx context.Context, ops []quipu.Op, groups []store.Group, results []quipu.Result) {
	defer f.s.crashOnPanic()
	f.Backend.Do(ctx, ops, groups, results)
}

func (f failStopBackend) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	defer f.s.crashOnPanic()
	return f.Backend.Read(ctx, ops, results)
}

func (f failStopBackend) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	defer f.s.crashOnPanic()
	return f.Backend.List(ctx, req)
}

func (f failStopIDMigrator) UsedIDs(ctx context.Context, cursor string, limit int) (store.UsedIDPage, error) {
	defer f.s.crashOnPanic()
	return f.ids.UsedIDs(ctx, cursor, limit)
}

func (f failStopIDMigrator) ImportIDs(ctx context.Context, ids []store.UsedID) (int, error) {
	defer f.s.crashOnPanic()
	return f.ids.ImportIDs(ctx, ids)
}

// crash terminates the process by panicking on a new goroutine, where net/http cannot recover.
func crash(p any, stack []byte) {
	go panic(fmt.Sprintf("%v\n\n%s", p, stack))
	select {} // never send a response
}
