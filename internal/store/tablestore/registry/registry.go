// Package registry keeps the lives of nodes in a table: which incarnations there
// are, and which have ended. All that counts in somebody else's database stands on
// it (packages spread and strict).
//
// An incarnation, here a [Life], is one stretch of a node's counting under a random
// id. It ends when its node starts again, when it closes, or when somebody ends it, as
// others do once the node has been gone for an hour. Endings are numbered 1, 2, 3 …, by a conditional change each, so
// that "all that ended up to number n" means the same to all nodes for ever.
//
// Nobody can stop a node whose life has ended from writing. What such a life writes counts
// until it is closed, which each counter does by itself; see package spread.
package registry

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// ID names a life.
type ID [16]byte

// String returns the id as hexadecimal digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Life is one life of a node.
type Life struct {
	ID   ID
	Node string // empty for one of which only counters know still
	// Epoch numbers lives in the order in which they began, with gaps.
	Epoch uint64
	// Ending is the number of its ending, 0 while it lives.
	Ending uint64
	// Seen is when it last renewed its entry, by its own clock; zero for one that
	// ended, and for one that has only just begun.
	Seen time.Time
	// About is what the node tells of itself; empty where Seen is zero.
	About string
}

// Config of a Registry. Node is required.
type Config struct {
	// Node is the node's name: whoever opens the registry under it ends all lives
	// that began under it.
	Node string
	// About is what others are shown of the node while it lives, in any form.
	About string
	// RenewEvery is how often the node shows that it is there and looks for
	// endings, 10 seconds if 0.
	RenewEvery time.Duration
	Logger     *slog.Logger
	// Now is the node's clock, time.Now if nil. It only gives stamps and Seen.
	Now func() time.Time
}

// Registry is a node's view of the lives, and its own one. It is safe for
// concurrent use.
type Registry struct {
	table table.Table
	cfg   Config
	stop  context.CancelFunc
	wg    sync.WaitGroup

	self atomic.Pointer[Self]

	// turn is full while somebody reads or changes the table; see take.
	turn chan struct{}
	// next is the life that is to begin, of who has the turn. It stays after a failure,
	// when it may have begun: else nobody would ever end it.
	next ID
	mu   sync.RWMutex
	// What was read last, written by who has the turn, under mu. ended holds all
	// endings up to number len(ended).
	ended   []Life
	endings map[ID]uint64
	live    map[ID]Life
	head    []byte // as read, nil if absent

	silent map[ID]silence // of renew alone: by the lives that go on

	epochs atomic.Pointer[epochs]
}

// Self is the life that a node has at present.
type Self struct {
	ID    ID
	Epoch uint64

	now   func() time.Time
	stamp atomic.Int64
}

// Stamp returns a stamp for plain writes: later than all that this life had before,
// and about the present time.
func (s *Self) Stamp() int64 {
	now := s.now().UnixMicro()
	for {
		last := s.stamp.Load()
		if next := max(last+1, now); s.stamp.CompareAndSwap(last, next) {
			return next
		}
	}
}

// Open ends the lives that the node had and begins a new one.
func Open(ctx context.Context, t table.Table, cfg Config) (*Registry, error) {
	if cfg.Node == "" || len(cfg.Node) > maxNode {
		return nil, fmt.Errorf("the node's name has %d bytes: it needs 1 to %d", len(cfg.Node), maxNode)
	}
	if cfg.RenewEvery == 0 {
		cfg.RenewEvery = 10 * time.Second
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	r := &Registry{table: t, cfg: cfg, turn: make(chan struct{}, 1), endings: make(map[ID]uint64)}
	r.epochs.Store(new(epochs))
	if _, err := r.begin(ctx, func(l Life) bool { return l.Node == cfg.Node }); err != nil {
		return nil, fmt.Errorf("begin an incarnation of node %s: %w", cfg.Node, err)
	}
	background, stop := context.WithCancel(context.Background())
	r.stop = stop
	r.wg.Go(func() { r.renew(background) })
	return r, nil
}

// maxNode bounds a node's name, in bytes.
const maxNode = 512

// Close ends the node's life. The registry answers from memory afterwards.
func (r *Registry) Close(ctx context.Context) error {
	r.stop()
	r.wg.Wait()
	return r.End(ctx, r.Self().ID)
}

// Self returns the node's present life.
func (r *Registry) Self() *Self { return r.self.Load() }

// Replace begins a new life for a node that has found the old one ended. Several may
// call it at once; all get the same one. It ends no other life of the node: two
// processes under one name would end each other for ever.
func (r *Registry) Replace(ctx context.Context, old *Self) (*Self, error) {
	if err := r.take(ctx); err != nil {
		return nil, err
	}
	defer r.give()
	if now := r.Self(); now != old {
		return now, nil
	}
	self, err := r.begin(ctx, func(Life) bool { return false })
	if err != nil {
		return nil, fmt.Errorf("begin a new incarnation of node %s: %w", r.cfg.Node, err)
	}
	r.cfg.Logger.Warn("incarnation was ended by others, counting goes on under a new one",
		"node", r.cfg.Node, "ended", old.ID, "incarnation", self.ID, "epoch", self.Epoch)
	return self, nil
}

// Ending returns the number of a life's ending, 0 if it is not known to have ended.
func (r *Registry) Ending(id ID) uint64 {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.endings[id]
}

// EndingOf is Ending for the life with that epoch. It is cheap.
func (r *Registry) EndingOf(epoch uint64) uint64 {
	e := r.epochs.Load()
	if i, ok := e.find(epoch); ok {
		return e.endings[i]
	}
	return 0
}

// First returns the epoch from which on there may be lives that have not ended with a number up to ending.
func (r *Registry) First(ending uint64) uint64 { return r.epochs.Load().first(ending) }

// Next returns the epoch of the life that began after that one, the greatest number if none did.
func (r *Registry) Next(epoch uint64) uint64 {
	e := r.epochs.Load()
	if i, _ := e.find(epoch + 1); i < len(e.numbers) {
		return e.numbers[i]
	}
	return math.MaxUint64
}

// Known returns the number of the last ending that this node knows; it knows all
// before it.
func (r *Registry) Known() uint64 {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return uint64(len(r.ended))
}

// List returns all lives by epoch, as they were read last.
func (r *Registry) List() []Life {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.list()
}

func (r *Registry) list() []Life {
	lives := slices.AppendSeq(slices.Clone(r.ended), maps.Values(r.live))
	slices.SortFunc(lives, func(a, b Life) int { return cmp.Compare(a.Epoch, b.Epoch) })
	return lives
}

// Refresh reads what has changed: all that was acknowledged before the call is
// known after it.
func (r *Registry) Refresh(ctx context.Context) error {
	if err := r.take(ctx); err != nil {
		return err
	}
	defer r.give()
	return r.load(ctx)
}

// Knows reports whether there is a life with that epoch, as far as the node knows. It is cheap.
func (r *Registry) Knows(epoch uint64) bool {
	_, ok := r.epochs.Load().find(epoch)
	return ok
}

// Reach makes sure that the endings up to a number are known, and lives with these epochs, all of which
// somebody has seen in a counter. What the database has lost of them is entered again, as ended. What can't
// have been is fields.ErrFormat.
func (r *Registry) Reach(ctx context.Context, ending uint64, epochs []uint64) error {
	if len(r.unknown(ending, epochs)) == 0 {
		return nil
	}
	if err := r.take(ctx); err != nil {
		return err
	}
	defer r.give()
	for try := 0; len(r.unknown(ending, epochs)) > 0; try++ { // or another has read them meanwhile
		if err := r.load(ctx); err != nil {
			return err
		}
		lost := r.unknown(ending, epochs)
		if len(lost) == 0 {
			break
		}
		if known := r.Known(); ending > known+mostLost {
			return fmt.Errorf("%w: the registry of incarnations has %d endings, but a counter knows of number %d: it was damaged or restored from an older copy", fields.ErrFormat, known, ending)
		}
		last := r.last()
		lives := make([]Life, len(lost))
		for i, epoch := range lost {
			if epoch > last+mostLost*uint64(mostSkipped) {
				return fmt.Errorf("%w: the last incarnation is number %d, but a counter knows of number %d: it was damaged or restored from an older copy", fields.ErrFormat, last, epoch)
			}
			lives[i].Epoch = epoch
			rand.Read(lives[i].ID[:])
		}
		r.cfg.Logger.Warn("counters know of incarnations that the database has lost: they are entered again, as ended", "number", len(lost))
		if err := r.change(ctx, nil, lives, try); err != nil {
			return fmt.Errorf("enter incarnations that the database has lost: %w", err)
		}
	}
	return nil
}

// mostLost is more endings than there are in the seconds that a database may lose.
const mostLost = 10_000

// unknown returns the epochs of lives that are not known, as many as one change may end, and 0 for each
// ending up to a number that is not: its life is there still, or among the epochs.
func (r *Registry) unknown(ending uint64, epochs []uint64) []uint64 {
	var lost []uint64
	if known := r.Known(); ending > known {
		lost = make([]uint64, min(ending-known, maxEnded))
	}
	for _, epoch := range epochs {
		if len(lost) < maxEnded && !r.Knows(epoch) && !slices.Contains(lost, epoch) {
			lost = append(lost, epoch)
		}
	}
	return lost
}

// End ends a life, whoever's it is. One that has ended stays as it is, one that
// never was is an error.
func (r *Registry) End(ctx context.Context, id ID) error {
	if err := r.take(ctx); err != nil {
		return err
	}
	defer r.give()
	for try := 0; ; try++ {
		if err := r.load(ctx); err != nil {
			return fmt.Errorf("end incarnation %s: %w", id, err)
		}
		if r.Ending(id) != 0 {
			return nil
		}
		life, ok := r.live[id]
		if !ok {
			return fmt.Errorf("end incarnation %s: there is none", id)
		}
		if err := r.change(ctx, nil, []Life{life}, try); err != nil {
			return fmt.Errorf("end incarnation %s: %w", id, err)
		}
	}
}

// take waits for the turn to read or change the table.
func (r *Registry) take(ctx context.Context) error {
	select {
	case r.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *Registry) give() { <-r.turn }

// begin begins a life and ends the former ones in the same change. The caller has the
// turn.
func (r *Registry) begin(ctx context.Context, former func(Life) bool) (*Self, error) {
	if r.next == (ID{}) {
		rand.Read(r.next[:])
	}
	self := &Self{now: r.cfg.Now}
	for try := 0; ; try++ {
		if err := r.load(ctx); err != nil {
			return nil, err
		}
		// Whatever the last try came to: here it is, or it will never be.
		if l, ok := r.live[r.next]; ok {
			self.ID, self.Epoch = l.ID, l.Epoch
			break
		}
		if r.Ending(r.next) != 0 { // ended by others before we knew that it began
			rand.Read(r.next[:])
		}
		var ended []Life
		for _, l := range r.live {
			if former(l) && len(ended) < maxEnded {
				ended = append(ended, l)
			}
		}
		if err := r.change(ctx, &Life{ID: r.next, Node: r.cfg.Node}, ended, try); err != nil {
			return nil, err
		}
	}
	r.next = ID{}
	r.self.Store(self)
	// Beside the point for counting: only people look at it.
	r.table.Write(ctx, []table.Write{r.seen(self)})
	return self, nil
}

// maxEnded bounds the lives ended by one change. Those that remain are no danger:
// nothing depends on a life's being ended in time.
const maxEnded = 200

// mostSkipped bounds the epochs that are left out before the next life's, by chance. So two lives have
// different ones also where the database has lost that the first began.
var mostSkipped = 1 << 16

// change begins a life, if begun is not nil, with a new epoch if it has none, and ends others, unless the registry has
// changed since it was loaded. The caller loads it again to see what came of it. An
// error says that the table did not answer; the change may have been made all the same.
func (r *Registry) change(ctx context.Context, begun *Life, ended []Life, try int) error {
	if err := table.Pause(ctx, try); err != nil {
		return err
	}
	last, ending := r.last(), uint64(len(r.ended))
	c := table.Change{Key: partition, If: []table.Cell{{Name: headCell, Value: r.head}}}
	var seen []table.Cell
	for _, l := range ended {
		ending++
		last = max(last, l.Epoch)
		c.Set = append(c.Set, table.Cell{Name: endedCell + string(number(ending)), Value: encodeEnded(l)})
		c.Delete = append(c.Delete, liveCell+string(l.ID[:]))
		seen = append(seen, table.Cell{Name: seenCell + string(l.ID[:])})
	}
	if begun != nil {
		epoch := cmp.Or(begun.Epoch, last+1+mathrand.Uint64N(uint64(mostSkipped)))
		last = max(last, epoch)
		c.Set = append(c.Set, table.Cell{Name: liveCell + string(begun.ID[:]), Value: encodeLive(epoch, begun.Node)})
	}
	c.Set = append(c.Set, table.Cell{Name: headCell, Value: append(number(last), number(ending)...)})
	applied, err := r.table.Change(ctx, c)
	if errors.Is(err, table.ErrUnknown) {
		_, err = r.table.Settle(ctx, table.Read{Key: partition, From: headCell, To: headCell + "\x00"})
	}
	if err != nil {
		return err
	}
	if applied && len(seen) > 0 {
		r.table.Write(ctx, []table.Write{{Key: partition, Cells: seen, Stamp: r.cfg.Now().UnixMicro(), Delete: true}})
	}
	return nil
}

// last returns the last epoch that was taken. The caller has the turn.
func (r *Registry) last() uint64 {
	if r.head == nil {
		return 0
	}
	return binary.BigEndian.Uint64(r.head)
}

// renew shows that the node is there, and keeps its view of the others fresh, until
// ctx ends.
func (r *Registry) renew(ctx context.Context) {
	failing := false
	for {
		wait := r.cfg.RenewEvery
		if failing {
			wait = min(wait, time.Second) // the database may have lost this life: it is entered again soon
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
		err := r.renewOnce(ctx)
		switch {
		case err != nil && !failing && ctx.Err() == nil:
			r.cfg.Logger.Warn("the registry of incarnations can't be reached; counting does not depend on it alone", "err", err)
		case err == nil && failing:
			r.cfg.Logger.Info("the registry of incarnations is reached again")
		}
		failing = err != nil
	}
}

func (r *Registry) renewOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, max(r.cfg.RenewEvery, 10*time.Second))
	defer cancel()
	self := r.Self()
	for _, err := range r.table.Write(ctx, []table.Write{r.seen(self)}) {
		if err != nil {
			return err
		}
	}
	if err := r.Refresh(ctx); err != nil {
		return err
	}
	if err := r.goOn(ctx); err != nil {
		return err
	}
	return r.endGone(ctx, r.Self())
}

// Recover reads all anew, since the database may have lost something, and makes sure that the node's life goes on:
// one that has ended is replaced, one that the database has lost entered again.
func (r *Registry) Recover(ctx context.Context) error {
	if err := r.reload(ctx); err != nil {
		return err
	}
	return r.goOn(ctx)
}

// reload reads all endings: where some were lost, others may have their numbers, and the last be the same again.
func (r *Registry) reload(ctx context.Context) error {
	if err := r.take(ctx); err != nil {
		return err
	}
	defer r.give()
	_, err := r.loadFrom(ctx, 0)
	return err
}

func (r *Registry) goOn(ctx context.Context) error {
	self := r.Self()
	kept, err := r.comeBack(ctx, self)
	if err == nil && (r.Ending(self.ID) != 0 || !kept) {
		// Better now than when the next writes' outcome would be unknown for it.
		_, err = r.Replace(ctx, self)
	}
	return err
}

// comeBack enters the node's life again where the database has lost it: one that has died may come back
// without the last seconds. It returns false if another life has taken its epoch since. If later ones have begun
// it is entered as ended: counters where these were closed are read, and emptied, from beyond it.
func (r *Registry) comeBack(ctx context.Context, self *Self) (kept bool, err error) {
	if err := r.take(ctx); err != nil {
		return false, err
	}
	defer r.give()
	for try := 0; ; try++ {
		if _, lives := r.live[self.ID]; lives || r.endings[self.ID] != 0 {
			return true, nil
		}
		if _, taken := r.epochs.Load().find(self.Epoch); taken {
			return false, nil
		}
		r.cfg.Logger.Warn("the database has lost that this incarnation began: it is entered again", "node", r.cfg.Node, "incarnation", self.ID)
		life := Life{ID: self.ID, Epoch: self.Epoch, Node: r.cfg.Node}
		begun, ended := &life, []Life(nil)
		if r.last() > self.Epoch {
			begun, ended = nil, []Life{life}
		}
		if err := r.change(ctx, begun, ended, try); err != nil {
			return false, err
		}
		if err := r.load(ctx); err != nil {
			return false, err
		}
	}
}

// goneAfter is for how long a node may leave its entry as it is before others end its
// life. It loses nothing by that, and a shorter time would be safe too.
const goneAfter = time.Hour

// silence is how often this node has renewed its entry since another one did. It does not
// grow while the database serves nobody, and needs no clock but one's own.
type silence struct {
	seen     time.Time // by the other's clock
	renewals int
}

// endGone ends the lives of nodes that are gone. Most end when the node starts again; but
// where each start has a new name, they would pile up, and with them the cells of each
// counter.
func (r *Registry) endGone(ctx context.Context, self *Self) error {
	silent := make(map[ID]silence)
	var gone []Life
	r.mu.RLock()
	for id, l := range r.live {
		s := silence{seen: l.Seen}
		if before, ok := r.silent[id]; ok && before.seen.Equal(l.Seen) {
			s.renewals = before.renewals + 1
		}
		silent[id] = s
		if id != self.ID && time.Duration(s.renewals)*r.cfg.RenewEvery > goneAfter {
			gone = append(gone, l)
		}
	}
	r.mu.RUnlock()
	r.silent = silent
	for _, l := range gone {
		if err := r.End(ctx, l.ID); err != nil {
			return err
		}
		r.cfg.Logger.Info("a node is gone, its incarnation was ended; what it has counted stays", "node", l.Node, "ended", l.ID)
	}
	return nil
}

func (r *Registry) seen(s *Self) table.Write {
	stamp := s.Stamp()
	return table.Write{Key: partition, Cells: []table.Cell{{Name: seenCell + string(s.ID[:]), Value: append(number(uint64(stamp)), r.cfg.About...)}}, Stamp: stamp}
}

// load reads the endings from the last known on, and all that lives. If the database has lost that last
// one, since it acknowledges writes before they are on a disk, it reads all endings anew. The caller has
// the turn.
func (r *Registry) load(ctx context.Context) error {
	kept, err := r.loadFrom(ctx, r.Known())
	if err == nil && !kept {
		_, err = r.loadFrom(ctx, 0)
	}
	return err
}

// loadFrom reads what comes behind the ending known. It returns false if that is not there any more.
func (r *Registry) loadFrom(ctx context.Context, known uint64) (kept bool, err error) {
	contents, err := r.table.Read(ctx, []table.Read{{Key: partition, From: endedCell + string(number(max(known, 1)))}})
	if err != nil {
		return false, fmt.Errorf("read the registry of incarnations: %w", err)
	}
	cells := contents[0].Guarded
	if known > 0 {
		if len(cells) == 0 || !bytes.Equal(cells[0].Value, encodeEnded(r.ended[known-1])) {
			return false, nil
		}
		cells = cells[1:]
	}
	var ended []Life
	var head []byte
	live := make(map[ID]Life)
	for _, c := range cells {
		switch {
		case c.Name == headCell && len(c.Value) == 16:
			head = c.Value
		case strings.HasPrefix(c.Name, endedCell):
			l, err := decodeEnded(c)
			if err == nil && l.Ending != known+uint64(len(ended))+1 {
				err = fmt.Errorf("ending %d follows ending %d", l.Ending, known+uint64(len(ended)))
			}
			if err != nil {
				return false, fmt.Errorf("registry of incarnations: %w", err)
			}
			ended = append(ended, l)
		case strings.HasPrefix(c.Name, liveCell):
			l, err := decodeLive(c)
			if err != nil {
				return false, fmt.Errorf("registry of incarnations: %w", err)
			}
			live[l.ID] = l
		default:
			return false, fmt.Errorf("registry of incarnations: cell %q is malformed", c.Name)
		}
	}
	if last := known + uint64(len(ended)); head != nil && binary.BigEndian.Uint64(head[8:]) != last || head == nil && last > 0 {
		return false, fmt.Errorf("registry of incarnations: it ends with number %d, but its head says %x", last, head)
	}
	for _, c := range contents[0].Plain {
		id, ok := strings.CutPrefix(c.Name, seenCell)
		if l, lives := live[toID(id)]; ok && lives && len(c.Value) >= 8 {
			l.Seen, l.About = time.UnixMicro(int64(binary.BigEndian.Uint64(c.Value))), string(c.Value[8:])
			live[l.ID] = l
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	same := len(ended) == 0 && known == uint64(len(r.ended)) && maps.EqualFunc(live, r.live, func(a, b Life) bool { return a.Epoch == b.Epoch })
	r.head, r.live = head, live
	if known < uint64(len(r.ended)) {
		r.ended = nil
		clear(r.endings)
	}
	for _, l := range ended {
		r.endings[l.ID] = l.Ending
	}
	r.ended = append(r.ended, ended...)
	if !same {
		r.epochs.Store(newEpochs(r.list()))
	}
	return true, nil
}
