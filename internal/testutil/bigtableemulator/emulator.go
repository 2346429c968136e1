// Package bigtableemulator serves Bigtable's API from memory, for tests and for trying out
// the store on Bigtable without Google's cloud. It is Google's own bttest, with its faults
// under concurrent requests kept away. No release links it.
package bigtableemulator

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"cloud.google.com/go/bigtable/admin/apiv2/adminpb"
	"cloud.google.com/go/bigtable/bttest"
	"google.golang.org/grpc"
)

// Server is a running emulator.
type Server struct {
	// Address is where it listens, without TLS.
	Address string

	server *bttest.Server
	// rows keeps writes away from reads. In bttest both share the list of a row's columns,
	// so that a read beside a write may miss a column that was there all along.
	rows sync.RWMutex

	mu      sync.Mutex
	parents map[string]bool // the instances in which tables were created
}

// Start listens on address; port 0 is any free one.
func Start(address string) (*Server, error) {
	s := &Server{parents: make(map[string]bool)}
	server, err := bttest.NewServer(address, grpc.UnaryInterceptor(s.call), grpc.StreamInterceptor(s.stream), grpc.MaxRecvMsgSize(1<<28))
	if err != nil {
		return nil, fmt.Errorf("start the Bigtable emulator: %w", err)
	}
	s.server, s.Address = server, server.Addr
	return s, nil
}

// Close ends the server. What it held is gone, unless Save wrote it.
func (s *Server) Close() { s.server.Close() }

func (s *Server) call(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	s.rows.Lock()
	defer s.rows.Unlock()
	answer, err := handle(ctx, request)
	if create, ok := request.(*adminpb.CreateTableRequest); ok && err == nil {
		s.mu.Lock()
		s.parents[create.Parent] = true
		s.mu.Unlock()
	}
	return answer, err
}

func (s *Server) stream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	held := &heldStream{ServerStream: stream, lock: &s.rows}
	if strings.HasSuffix(info.FullMethod, "/ReadRows") || strings.HasSuffix(info.FullMethod, "/SampleRowKeys") {
		held.lock = s.rows.RLocker()
	}
	err := handle(service, held)
	if held.locked {
		held.lock.Unlock()
	}
	for _, answer := range held.answers {
		if err := stream.SendMsg(answer); err != nil {
			return err
		}
	}
	return err
}

// heldStream locks the rows once the request is there, and keeps the answers until they
// are free again, so that no client holds the lock.
type heldStream struct {
	grpc.ServerStream
	lock    sync.Locker
	locked  bool
	answers []any
}

func (h *heldStream) RecvMsg(request any) error {
	err := h.ServerStream.RecvMsg(request)
	if err == nil && !h.locked {
		h.lock.Lock()
		h.locked = true
	}
	return err
}

func (h *heldStream) SendMsg(answer any) error {
	h.answers = append(h.answers, answer)
	return nil
}
