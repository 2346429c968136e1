package tablestore

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/ledger/format"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/reuse"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/rpc"
	"github.com/quipudb/quipu/internal/tablestore/shard"
)

const (
	minRetryDelay, maxRetryDelay = 2 * time.Millisecond, 100 * time.Millisecond
	// firstResendDelay is the time after which a request to another node may have been lost. It doubles each time.
	firstResendDelay = time.Second
)

// sender implements store.Store for one shard, whichever node owns it. Every read is linearizable.
type sender struct {
	store *Store
	owner *owner
	gate  ledger.VersionGate

	// The batch in flight owns the remaining fields. MaxInFlight allows only one.
	incarnation [16]byte
	sequence    uint64    // of the last batch
	usableUntil time.Time // when the incarnation must be replaced; zero if there is none
}

func newSender(o *owner) *sender { return &sender{store: o.store, owner: o} }

// Submit implements store.Store.
func (s *sender) Submit(b *store.Batch, done func(*store.Batch)) {
	go func() {
		// Give up just before the caller's own deadline, which could only report an unknown outcome.
		ctx, cancel := context.WithTimeout(s.store.ctx, s.store.cfg.Deadline*9/10)
		b.Code = s.commit(ctx, b)
		cancel()
		done(b)
	}()
}

// commit numbers b and sends it until it has a result or ctx is done.
func (s *sender) commit(ctx context.Context, b *store.Batch) quipu.Code {
	switch {
	case b.Bytes > shard.MaxBatchBytes:
		return quipu.CodeTooLarge
	case !format.CanStore(b):
		return quipu.CodeInvalid
	case s.store.closing.Load():
		return quipu.CodeNotReady
	}
	start := time.Now()
	if !start.Before(s.usableUntil) {
		if err := s.begin(ctx); err != nil {
			return notAppliedCode(err)
		}
	}

	// Unless this batch gets its results, the next batch starts a new incarnation. That also fences this batch, so
	// it cannot take effect after a later one.
	s.usableUntil = time.Time{}
	s.sequence++
	entry := format.Entry{Type: format.EntryBatch, Incarnation: s.incarnation, Sequence: s.sequence, Batch: b}
	body, mayBeApplied, err := s.call(ctx, format.AppendEntry(newRequest(opApply, s.owner.index), &entry))
	switch {
	case err != nil && !mayBeApplied:
		return notAppliedCode(err)
	case err != nil || len(body) == 0:
		return quipu.CodeUnknown
	}
	// A batch that is fenced now may have been applied by an earlier attempt, so it must never be renumbered.
	status := store.ApplyStatus(body[0])
	results, err := format.DecodeResults(body[1:])
	if status != store.Applied && status != store.Duplicate || err != nil || len(results) != len(b.Records) {
		return quipu.CodeUnknown
	}
	b.Results = append(reuse.Reset(b.Results), results...)
	s.usableUntil = start.Add(shard.IncarnationTimeout / 2)
	return quipu.CodeOK
}

// Resident implements store.Store. A sender holds no data, so only the ledger version matters.
func (s *sender) Resident(ops []store.Op, _ []uint64, _ []uint32) bool { return s.gate.Allows(ops) }

// Load implements store.Store.
func (s *sender) Load(ctx context.Context, ops []store.Op) error {
	return s.gate.Check(ops, func() (uint64, error) { return s.ledgerVersion(ctx) })
}

// notAppliedCode returns the code of a batch that had no effect because of err.
func notAppliedCode(err error) quipu.Code {
	if errors.Is(err, quipu.ErrShardStopped) {
		return quipu.CodeShardStopped
	}
	return quipu.CodeUnavailable
}

// begin starts a new incarnation.
func (s *sender) begin(ctx context.Context) error {
	name := s.store.self.Node + "/" + incarnationOf(s.store.self)
	body, _, err := s.call(ctx, append(newRequest(opBegin, s.owner.index), name...))
	if err != nil {
		return err
	}
	if len(body) != len(s.incarnation) {
		return errMalformedResponse
	}
	s.incarnation, s.sequence = [16]byte(body), 0
	return nil
}

// call sends a request to the shard's current owner, and repeats that until it gets a response, ctx
// is done, the store is unavailable or the shard is stopped. After an error, mayBeApplied reports
// whether any attempt may have had or still have an effect.
func (s *sender) call(ctx context.Context, request []byte) (body []byte, mayBeApplied bool, err error) {
	retry := doubling(minRetryDelay, maxRetryDelay)
	for {
		if err := s.store.available(); err != nil {
			return nil, mayBeApplied, err
		}
		if err := s.owner.lostWritesError(); err != nil {
			return nil, mayBeApplied, err
		}
		if err := ctx.Err(); err != nil {
			return nil, mayBeApplied, err
		}
		h := s.owner.route.head.Load()
		body, err = s.attempt(ctx, h, request)
		if err == nil || isRejection(err) {
			return body, mayBeApplied, err
		}
		mayBeApplied = mayBeApplied || !hadNoEffect(err)

		_ = s.owner.route.refresh(ctx) // on failure, try the same owner again
		select {
		case <-h.current.Done():
			retry.Reset()
		case <-time.After(retry.NextBackOff()):
		case <-ctx.Done():
			return nil, mayBeApplied, fmt.Errorf("shard %d: %v: %w", s.owner.index, err, ctx.Err())
		}
	}
}

// attempt sends a request to one owner, and returns the result of parseResponse.
func (s *sender) attempt(ctx context.Context, h *head, request []byte) ([]byte, error) {
	switch {
	case s.owner.running.Load() != nil, h.owner == s.store.self:
		return parseResponse(s.store.server.handle(ctx, request), nil)
	case h.owner.ID == 0:
		return nil, fmt.Errorf("%w: the shard has no owner", peer.ErrNotSent)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(h.current, cancel)() // stop waiting for a hung owner when the head changes

	// A lost request looks like a slow one. Send further copies, but keep waiting for the earlier ones too.
	resendDelay := firstResendDelay
	if op(request[0]) == opBegin {
		// Each copy ends the incarnation that the previous copy began, and so fences the batch that follows. Wait
		// until commits are so slow that the batch would miss its deadline anyway.
		resendDelay = max(resendDelay, s.store.cfg.Deadline/2)
	}
	type result struct {
		body []byte
		err  error
	}
	results := make(chan result)
	resend := doubling(min(resendDelay, time.Minute), time.Minute)
	for copies := 1; ; copies++ {
		s.store.forwarded.Add(1)
		go func() {
			body, err := s.store.callPeer(ctx, h.owner, request)
			results <- result{body, err}
		}()
		select {
		case <-time.After(resend.NextBackOff()):
		case r := <-results:
			cancel()
			for range copies - 1 {
				if other := <-results; other.err == nil || r.err != nil && hadNoEffect(r.err) {
					r = other
				}
			}
			return r.body, r.err
		}
	}
}

// query is like call for a request that changes nothing. Its errors are of type *quipu.Error.
func (s *sender) query(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) > rpc.MaxBytes {
		return nil, tooLarge("bytes", len(request), rpc.MaxBytes)
	}
	ctx, cancel := context.WithTimeout(ctx, op(request[0]).timeout(s.store.cfg.Deadline))
	defer cancel()
	body, _, err := s.call(ctx, request)
	if err != nil && !isRejection(err) && !errors.Is(err, quipu.ErrShardStopped) {
		return nil, &quipu.Error{Code: quipu.CodeUnavailable, Cause: err}
	}
	return body, err
}

func tooLarge(unit string, n, limit int) error {
	return &quipu.Error{
		Code: quipu.CodeTooLarge, Message: fmt.Sprintf("the read has %d %s: the limit is %d", n, unit, limit),
	}
}

func queryGob[Response any](ctx context.Context, s *sender, kind op, arguments any) (response Response, err error) {
	request, err := appendGob(newRequest(kind, s.owner.index), arguments)
	if err != nil {
		return response, err
	}
	body, err := s.query(ctx, request)
	if err != nil {
		return response, err
	}
	err = gob.NewDecoder(bytes.NewReader(body)).Decode(&response)
	return response, err
}

// Read implements store.Reader.
func (s *sender) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	if len(ops) > maxReadOps {
		return tooLarge("operations", len(ops), maxReadOps)
	}
	var b store.Batch
	b.Records = slices.Grow(b.Records, len(ops))
	for i := range ops {
		b.AddRecord(&ops[i], 0 /* hash */, 1 /* times */, nil)
	}
	if !format.CanStore(&b) {
		return quipu.ErrInvalid
	}
	entry := format.Entry{Type: format.EntryBatch, Batch: &b}
	body, err := s.query(ctx, format.AppendEntry(newRequest(opRead, s.owner.index), &entry))
	if err != nil {
		return err
	}
	records, err := format.DecodeResults(body)
	if err != nil || len(records) != len(ops) {
		return errMalformedResponse
	}
	for i := range records {
		results[i] = records[i].Result
	}
	return nil
}

// List implements store.Reader.
func (s *sender) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	return queryGob[store.ListPage](ctx, s, opList, req)
}

// Size implements store.Reader.
func (s *sender) Size(ctx context.Context, tenant string) (int64, error) {
	return queryGob[int64](ctx, s, opSize, tenant)
}

// Random implements store.Reader.
func (s *sender) Random(ctx context.Context, tenant string) (name string, ok bool, err error) {
	name, err = queryGob[string](ctx, s, opRandom, tenant)
	return name, name != "", err
}

// The remaining methods of store.Store are trivial, because a sender holds no data.

func (s *sender) MaxInFlight() int                              { return 1 }
func (s *sender) TryRead([]store.Op, []store.Result) bool       { return false }
func (s *sender) Stale() (store.Reader, time.Duration)          { return s, 0 }
func (s *sender) WhenCurrent(_ time.Duration, done func(error)) { done(nil) }
