package bigtablestore

import (
	"context"
	"path"
	"sync"

	"cloud.google.com/go/bigtable/apiv2/bigtablepb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// faults stands between a client and the service.
type faults struct {
	mu    sync.Mutex
	plans map[string][]fault // by method, the next first
	calls map[string]int
	late  []func() error
	// filter is the size of the largest filter of a read.
	filter int
	// refuse are rows of bulk writes that are answered as refused.
	refuse []int
}

// fault is what becomes of a call.
type fault int

const (
	none       fault = iota
	lose             // it never arrives
	loseAnswer       // it is served, and the answer is lost
	late             // it arrives when deliver is called; only calls with one answer can be late
)

var errLost = status.Error(codes.Unavailable, "told to fail")

func (f *faults) plan(method string, next ...fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.plans == nil {
		f.plans = make(map[string][]fault)
	}
	f.plans[method] = next
}

func (f *faults) next(method string) fault {
	f.mu.Lock()
	defer f.mu.Unlock()
	method = path.Base(method)
	if f.calls == nil {
		f.calls = make(map[string]int)
	}
	f.calls[method]++
	plan := f.plans[method]
	if len(plan) == 0 {
		return none
	}
	f.plans[method] = plan[1:]
	return plan[0]
}

func (f *faults) called(method string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.calls[method]
}

// deliver has all late calls arrive.
func (f *faults) deliver() error {
	f.mu.Lock()
	calls := f.late
	f.late = nil
	f.mu.Unlock()
	for _, call := range calls {
		if err := call(); err != nil {
			return err
		}
	}
	return nil
}

func (f *faults) dial() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithUnaryInterceptor(f.call), grpc.WithStreamInterceptor(f.stream)}
}

func (f *faults) call(ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	switch f.next(method) {
	case lose:
		return errLost
	case loseAnswer:
		if err := invoke(ctx, method, request, answer, conn, options...); err != nil {
			return err
		}
		return errLost
	case late:
		f.mu.Lock()
		defer f.mu.Unlock()
		f.late = append(f.late, func() error {
			return invoke(context.WithoutCancel(ctx), method, request, answer, conn)
		})
		return errLost
	}
	return invoke(ctx, method, request, answer, conn, options...)
}

func (f *faults) stream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	fault := f.next(method)
	if fault == lose {
		return nil, errLost
	}
	stream, err := open(ctx, desc, conn, method, options...)
	return &watchedStream{stream, f, fault == loseAnswer}, err
}

type watchedStream struct {
	grpc.ClientStream
	faults     *faults
	loseAnswer bool
}

func (w *watchedStream) SendMsg(request any) error {
	if r, ok := request.(*bigtablepb.ReadRowsRequest); ok {
		w.faults.mu.Lock()
		w.faults.filter = max(w.faults.filter, proto.Size(r.Filter))
		w.faults.mu.Unlock()
	}
	return w.ClientStream.SendMsg(request)
}

func (w *watchedStream) RecvMsg(answer any) error {
	err := w.ClientStream.RecvMsg(answer)
	if err == nil && w.loseAnswer {
		err = errLost
	}
	if written, ok := answer.(*bigtablepb.MutateRowsResponse); ok && err == nil {
		for _, i := range w.faults.refuse {
			written.Entries[i].Status = status.New(codes.OutOfRange, "told to refuse").Proto()
		}
	}
	return err
}
