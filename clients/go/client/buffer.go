package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	defaultFlushInterval = time.Second
	defaultMaxCounters   = 10_000
	// flushBatchOps is the number of counters per request. It keeps a request small even if all names are long.
	flushBatchOps = 500
	// maxRememberedDrops limits the errors of background flushes that a Buffer keeps for the next Flush.
	maxRememberedDrops = 100
)

var (
	// ErrBufferFull is returned by [Buffer.Counter] if the buffer already has BufferConfig.MaxCounters counters.
	ErrBufferFull = errors.New("the buffer has reached its limit of counters")
	// ErrBufferClosed is returned for a new increment or counter after [Buffer.Close] was called.
	ErrBufferClosed = errors.New("the buffer is closed")
)

// BufferConfig configures a [Buffer]. The zero value is valid.
type BufferConfig struct {
	// FlushInterval is the time between background flushes (default 1s). A negative value disables them.
	FlushInterval time.Duration
	// MaxCounters limits the number of distinct counters during the life of the buffer (default 10,000).
	MaxCounters int
	// OnError, if not nil, is called with the error of each failed background flush. See [Buffer.Flush] for the
	// errors. It delays the next background flush, and must not call Close.
	OnError func(error)
}

// Buffer sums increments in memory and writes the sums in the background, so that counting never waits for a server.
// It is safe for concurrent use.
//
// An increment is NOT DURABLE until it has been flushed. If the process exits or crashes, the increments since the
// last successful flush are lost. Call [Buffer.Close] before exiting, and [Buffer.Flush] or [Client.Add] for an
// increment that must be durable before the program continues.
//
// No increment counts twice. A write keeps its amount and request ID until a server has confirmed or rejected it,
// across any number of failed flushes, and even with Config.NoIDs. Each counter holds at most one such write and one
// sum, so the buffer does not grow while the servers are unreachable.
type Buffer struct {
	client      *Client
	maxCounters int
	closed      atomic.Bool
	stop        context.CancelFunc // stops the background flushes
	stopped     chan struct{}

	mu       sync.Mutex
	byName   map[string]*BufferedCounter
	counters []*BufferedCounter // append-only

	flushing chan struct{} // a lock that supports cancellation; it guards the fields below and each counter's write
	// dropped holds the DroppedErrors of background flushes that Flush has not returned yet. moreDropped counts
	// those that did not fit.
	dropped     []error
	moreDropped int
}

// BufferedCounter is one counter of a [Buffer]. It is safe for concurrent use.
type BufferedCounter struct {
	buffer *Buffer
	name   string

	mu  sync.Mutex    // never held during I/O
	sum quipu.Decimal // of the increments that are not part of a write

	write bufferedWrite
}

// bufferedWrite is an add that no server has confirmed yet. The zero value means that there is none.
type bufferedWrite struct {
	amount       quipu.Decimal
	id           string // empty if the write needs a new ID
	maybeApplied bool   // an earlier flush has an unknown outcome
}

// DroppedError reports an amount that a [Buffer] has removed without a confirmation, because a retry cannot succeed.
type DroppedError struct {
	Name   string
	Amount quipu.Decimal
	// Err is the server's rejection, such as [quipu.ErrWrongKind] or [quipu.ErrTooManyNames]. The amount was not
	// counted, unless Err is a [*quipu.UnknownError]. That happens if an earlier attempt had an unknown outcome,
	// for example if a response was lost and no server was reachable until the request ID expired.
	Err error
}

// Error names the counter, the amount and the reason.
func (e *DroppedError) Error() string {
	return fmt.Sprintf("dropped an add of %v to %q: %v", e.Amount, e.Name, e.Err)
}

// Unwrap returns Err.
func (e *DroppedError) Unwrap() error { return e.Err }

// NewBuffer returns a buffer for counters of the client's tenant. The caller must call [Buffer.Close].
func (c *Client) NewBuffer(config BufferConfig) *Buffer {
	ctx, stop := context.WithCancel(context.Background())
	b := &Buffer{
		client: c, maxCounters: cmp.Or(max(config.MaxCounters, 0), defaultMaxCounters), stop: stop,
		stopped: make(chan struct{}), byName: make(map[string]*BufferedCounter), flushing: make(chan struct{}, 1),
	}
	go b.flushPeriodically(ctx, cmp.Or(config.FlushInterval, defaultFlushInterval), config.OnError)
	return b
}

// Counter returns the counter whose name is [quipu.SeriesName] of metric and labels, which may be nil. Calls for the
// same series return the same counter. Counter allocates, so keep its result for frequent use. It fails with
// [quipu.ErrInvalid], [ErrBufferFull] or [ErrBufferClosed]. A full buffer's existing counters keep working.
func (b *Buffer) Counter(metric string, labels map[string]string) (*BufferedCounter, error) {
	name, err := quipu.SeriesName(metric, labels)
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.closed.Load():
		return nil, ErrBufferClosed
	case b.byName[name] != nil:
		return b.byName[name], nil
	case len(b.counters) == b.maxCounters:
		return nil, fmt.Errorf("counter %q: %w (%d); raise BufferConfig.MaxCounters", name, ErrBufferFull, b.maxCounters)
	}
	c := &BufferedCounter{buffer: b, name: name}
	b.byName[name], b.counters = c, append(b.counters, c)
	return c, nil
}

// Name returns the name of the counter on the server.
func (c *BufferedCounter) Name() string { return c.name }

// Inc adds 1. See [BufferedCounter.AddDecimal].
func (c *BufferedCounter) Inc() error { return c.Add(1) }

// Add adds an integer. See [BufferedCounter.AddDecimal].
func (c *BufferedCounter) Add(delta int64) error { return c.AddDecimal(quipu.Int(delta)) }

// AddDecimal adds delta, which may be negative, to the buffer. It never waits for a flush, and does not allocate. The
// increment is not durable until it has been flushed.
//
// After an error, the increment is not counted. The error is [ErrBufferClosed], or [quipu.ErrOverflow] if the whole part
// of the unflushed sum would not fit in an int64.
func (c *BufferedCounter) AddDecimal(delta quipu.Decimal) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Close sets the flag before its flush takes c.mu, so that flush includes every accepted increment.
	if c.buffer.closed.Load() {
		return ErrBufferClosed
	}
	sum, ok := c.sum.Add(delta)
	if !ok {
		return quipu.ErrOverflow
	}
	c.sum = sum
	return nil
}

// Flush writes the buffered increments. If it returns nil, every increment that was accepted before the call is
// durable, except those that an earlier Flush reported as dropped.
//
// Otherwise the error joins one [DroppedError] for each write that was dropped, by this call or by a background flush
// since the last call (up to 100 of those), and the failure of any other writes. The other writes stay in the buffer,
// and the next flush retries them. Do not add their amounts again, whichever outcome the error reports.
func (b *Buffer) Flush(ctx context.Context) error {
	if err := b.lockFlush(ctx); err != nil {
		return err
	}
	defer b.unlockFlush()
	dropped, err := b.flush(ctx)
	if b.moreDropped > 0 {
		b.dropped = append(b.dropped, fmt.Errorf("background flushes dropped %d more adds", b.moreDropped))
	}
	err = errors.Join(slices.Concat(b.dropped, dropped, []error{err})...)
	b.dropped, b.moreDropped = nil, 0
	return err
}

// Close rejects further increments, stops the background flushes, and calls [Buffer.Flush]. A concurrent increment is
// either part of that flush or fails with [ErrBufferClosed]. If the flush fails, call Close again to retry it.
func (b *Buffer) Close(ctx context.Context) error {
	b.closed.Store(true)
	b.stop()
	select {
	case <-b.stopped:
	case <-ctx.Done():
	}
	return b.Flush(ctx)
}

func (b *Buffer) lockFlush(ctx context.Context) error {
	select {
	case b.flushing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("flush: %w", ctx.Err())
	}
}

func (b *Buffer) unlockFlush() { <-b.flushing }

func (b *Buffer) flushPeriodically(ctx context.Context, interval time.Duration, onError func(error)) {
	defer close(b.stopped)
	for ticks := time.Tick(interval); ; { // ticks is nil if interval is negative
		select {
		case <-ticks:
		case <-ctx.Done():
			return
		}
		if b.lockFlush(ctx) != nil {
			return
		}
		dropped, err := b.flush(ctx)
		n := min(len(dropped), maxRememberedDrops-len(b.dropped))
		b.dropped, b.moreDropped = append(b.dropped, dropped[:n]...), b.moreDropped+len(dropped)-n
		b.unlockFlush()
		if ctx.Err() != nil {
			err = nil // Close has interrupted this flush, and continues it
		}
		if err = errors.Join(append(dropped, err)...); err != nil && onError != nil {
			onError(err)
		}
	}
}

// flush returns a DroppedError for each dropped write, and an error if any earlier increment remains in the buffer.
// The caller must hold the flush lock.
func (b *Buffer) flush(ctx context.Context) (dropped []error, err error) {
	b.mu.Lock()
	counters := b.counters
	b.mu.Unlock()

	// A write from an earlier flush must finish before the counter's sum can become its next write.
	f := flushState{client: b.client}
	f.send(ctx, counters, (*BufferedCounter).hasWrite)
	f.send(ctx, counters, (*BufferedCounter).needsID)
	f.send(ctx, counters, (*BufferedCounter).startWrite)
	if f.err != nil {
		err = fmt.Errorf("increments remain in the buffer and are not durable: %w", f.err)
	}
	return f.dropped, err
}

func (c *BufferedCounter) hasWrite() bool { return c.write.amount.Sign() != 0 }

func (c *BufferedCounter) needsID() bool { return c.hasWrite() && c.write.id == "" }

// startWrite turns the sum into a write, and reports whether it did. It does nothing if the counter has a write.
func (c *BufferedCounter) startWrite() bool {
	if c.hasWrite() {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.write.amount, c.sum = c.sum, quipu.Decimal{}
	return c.hasWrite()
}

// flushState holds the progress of one flush.
type flushState struct {
	client  *Client
	dropped []error
	err     error // the last failure that left a write in the buffer
	aborted bool  // a whole request has failed, so further requests would fail too
}

// send sends the writes of the selected counters in batches.
func (f *flushState) send(ctx context.Context, counters []*BufferedCounter, selected func(*BufferedCounter) bool) {
	var batch []*BufferedCounter
	for i := 0; i < len(counters) && !f.aborted; i++ {
		if selected(counters[i]) {
			batch = append(batch, counters[i])
		}
		if len(batch) == flushBatchOps || len(batch) > 0 && i == len(counters)-1 {
			f.sendBatch(ctx, batch)
			batch = batch[:0]
		}
	}
}

// sendBatch sends a batch that is not atomic, so that a rejected write does not affect the others.
func (f *flushState) sendBatch(ctx context.Context, batch []*BufferedCounter) {
	ops := make([]Op, len(batch))
	fresh := make([]bool, len(batch))
	for i, c := range batch {
		if fresh[i] = c.needsID(); fresh[i] {
			c.write.id = f.client.NewID()
		}
		ops[i] = Op{Kind: KindAdd, Name: c.name, Value: c.write.amount, ID: c.write.id}
	}
	results, _ := f.client.Batch(ctx, ops) // the results have the errors
	for i, c := range batch {
		f.settle(c, results[i].Err, fresh[i])
	}
	f.aborted = !slices.ContainsFunc(results, func(r Result) bool { return r.Err == nil || isAboutWrite(r.Err) })
}

// isAboutWrite reports whether err rejects one add. Any other failure, such as a revoked token, would affect every add.
func isAboutWrite(err error) bool {
	rejections := []error{
		quipu.ErrWrongKind, quipu.ErrOverflow, quipu.ErrTooManyNames, quipu.ErrIDReused, quipu.ErrIDExpired, quipu.ErrIDAhead,
	}
	return slices.ContainsFunc(rejections, func(rejection error) bool { return errors.Is(err, rejection) })
}

// settle keeps or removes a counter's write according to its error. fresh is true if the write's ID was new.
func (f *flushState) settle(c *BufferedCounter, err error, fresh bool) {
	w := &c.write
	ahead := errors.Is(err, quipu.ErrIDAhead)
	switch badTime := ahead || errors.Is(err, quipu.ErrIDExpired); {
	case err == nil:
		*w = bufferedWrite{}
	case badTime && !w.maybeApplied && !fresh:
		w.id = "" // no attempt was applied, so the flush can continue with a new ID
	case badTime && !w.maybeApplied, ahead, !isAboutWrite(err):
		w.maybeApplied = w.maybeApplied || errors.Is(err, quipu.ErrUnknown)
		f.err = fmt.Errorf("counter %q: %w", c.name, err)
	default:
		if w.maybeApplied {
			err = &quipu.UnknownError{ID: w.id, Cause: err}
		}
		f.dropped = append(f.dropped, &DroppedError{Name: c.name, Amount: w.amount, Err: err})
		*w = bufferedWrite{}
	}
}
