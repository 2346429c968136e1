// Package raftstore is the embedded store: the ledger behind a raft log that
// one, three or five nodes keep. It keeps the contract of package store on
// every one of them.
//
// Invariants:
//
//  1. Nothing is applied, shown or answered before a majority of the voters has
//     it durably, and this node too.
//  2. Entries are applied in the order of the log, each once. The ledger applies
//     a batch's number only after the one before, and once.
//  3. A number keeps its content, and is sent until this node has applied it.
//  4. The log is cut only behind the index that a fresh open of the state
//     would tell.
//  5. After a failed write nothing more is written: whoever waits is told
//     unknown, and the process ends (Config.Fatal). Restart runs the ordinary
//     recovery.
//
// One batch, step by step. The steps are lanes (type lane): each is worked on by
// one goroutine at a time, in order, and by whoever brings it something, so that
// a batch of a lone node goes all the way on its caller's goroutine:
//
//  1. jobs: Submit refuses what can't be served: not applied, no number given.
//     Else the batch gets its number and is encoded. The leader proposes it;
//     another node sends it to the leader, which does.
//  2. inbox: the core (raft) takes inputs and says what it wants done. Its
//     messages to other members go out before anything is written here.
//  3. appends: entries are written to the log, by one durable write for all that
//     wait. The acknowledgements, to the leader or to the own core, follow.
//  4. applies: the ledger applies what a majority has. The node that formed the
//     batch finds its results so, whoever leads: no result travels.
//  5. answers: done is called.
//
// Large batches are taken from their caller by the driver, a task of its own, so
// that the caller can go on reading from its connections; so is a caller that
// would work for others for long. No lock is held during a write, an apply or a
// callback but parts, whose writer is the installation of a snapshot.
//
// Beside the lanes run tasks (package background), and nothing else: the driver,
// the ticker, the checkpointer, the sweeper, the one that reads the log for members
// far behind, and those that fetch and serve snapshots. A simulation runs them one by one.
package raftstore

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// Store is the raft store of one node. See package store for its methods.
type Store struct {
	cfg    Config
	logger *slog.Logger
	id     uint64 // in raft

	// parts guards dir, log, ledger and core, which are replaced when a snapshot
	// is installed: whoever uses them holds it for reading.
	parts  sync.RWMutex
	shut   bool       // they are closed
	dirMu  sync.Mutex // guards what dir says of the node
	dir    *datadir.Dir
	log    *wal.Log
	ledger *ledger.Ledger
	core   *core

	jobs    lane[*job]
	inbox   lane[input]
	appends lane[*message]
	applies lane[*message]
	answers lane[*job]

	outbox outbox
	reads  reads
	life   life
	writer writer
	apply  applier

	// alone: this node is the only voter. only: there is no other member at all.
	alone     atomic.Bool
	only      atomic.Bool
	leading   atomic.Bool
	leader    atomic.Uint64 // its id, 0 if none is known
	term      atomic.Uint64 // raft's
	leaders   atomic.Uint64 // how often one was found
	newLeader atomic.Bool   // what was sent to the former one goes again
	// leaderSince is when that began; leaderless since when there is none, nil while
	// there is one. (Pointers, since a time as a number would follow each jump of
	// the wall clock.)
	leaderSince, leaderless atomic.Pointer[time.Time]
	roomy                   atomic.Pointer[func()] // see tellRoom
	// answering: callbacks run, whose goroutine will drive afterwards.
	answering atomic.Bool

	failed  atomic.Pointer[error] // set once: nothing is served any more
	stuck   chan error            // takes why the state's store holds its callers for ever
	closing atomic.Bool

	clock clock
	peers peers

	tasks       background.Runner
	driver      background.Task
	marker      background.Task // states the log's durable end
	pastReader  background.Task
	seeker      background.Task
	checkpoints *checkpointer
	sweeper     *sweeper
	control     controller
	fetch       *fetcher
	serve       *server

	recycled sync.Pool // of *job
}

var (
	_ store.Store = (*Store)(nil)
	_ store.Roomy = (*Store)(nil)
)

// Open opens the data folder, or makes one that founds a cluster, recovers, and
// begins a new incarnation of the node. On return a lone node serves; a member of
// a cluster serves as soon as Ready says so.
func Open(cfg Config) (*Store, error) {
	if err := cfg.defaults(); err != nil {
		return nil, fmt.Errorf("raft store: %w", err)
	}
	s := &Store{cfg: cfg, logger: cfg.Logger, tasks: cfg.Background, stuck: make(chan error, 1)}
	s.recycled.New = func() any { return new(job) }
	opened := make(chan error, 1)
	open := func() {
		err := s.open()
		if err != nil {
			s.tasks.Close()
			err = judge(errors.Join(err, s.closeParts()), cfg.Dir)
		}
		opened <- err
	}
	if cfg.Deterministic {
		open() // a simulation's Fatal unwinds its caller, and so nobody is held
	} else {
		go open()
	}
	select {
	case err := <-opened:
		if err != nil {
			return nil, err
		}
		return s, nil
	case err := <-s.stuck:
		return nil, err // what is held is free when the process has ended
	}
}

func (s *Store) open() (err error) {
	started := s.cfg.Now()
	s.dir, err = datadir.Open(s.cfg.Dir, datadir.Options{FS: foreign(s.cfg.FS), NodeName: s.cfg.NodeName})
	if err != nil {
		return err
	}
	if s.dir.New() {
		place := s.cfg.Place
		if place == (Place{}) {
			if peers := s.dir.Node().Peers; len(peers) > 0 {
				return fmt.Errorf("data folder %s: its node has left a cluster to join it again: start it with --peer, so that it asks the nodes at %s, or with an empty folder",
					s.cfg.Dir, strings.Join(peers, ", "))
			}
			place = newPlace()
		}
		if err := s.dir.Make(place.Cluster, place.ID); err != nil {
			return err
		}
	}
	if err := removeOutgoing(s.cfg.FS, s.cfg.Dir); err != nil {
		return err
	}
	s.id = s.dir.Node().RaftID
	s.clock.init(func() time.Time { return s.cfg.Now().Add(s.cfg.ClockOffset) })
	s.leaderSince.Store(&started)
	s.leaderless.Store(&started)
	s.peers.last, s.peers.heardAt = make(map[uint64]pulse), make(map[uint64]time.Time)
	s.peers.told, s.peers.refusals = make(map[uint64]string), make(map[uint64]refusal)
	s.driver = s.tasks.Start("driver", background.Never, s.driveOn)
	s.marker = s.tasks.Start("state the log's end", background.Never, s.mark)
	s.pastReader = s.tasks.Start("read the log for members behind", background.Never, s.readPast)
	if err := s.openParts(); err != nil {
		return err
	}
	applied, _ := s.ledger.Applied()
	s.apply.replaying = true
	if err := s.recover(); err != nil {
		return err
	}
	s.apply.replaying = false
	if err := s.dir.MarkReady(); err != nil {
		return err
	}
	s.clock.goOn(s.ledger.LogTime())
	s.checkpoints = newCheckpointer(s)
	s.sweeper = newSweeper(s)
	s.fetch, s.serve = newFetcher(s), newServer(s)
	if err := s.begin(); err != nil {
		return err
	}
	if s.cfg.Transport != nil {
		s.seeker = s.tasks.Start("find members that have moved", background.Never, s.seek)
		s.startTicker()
	}
	last, _ := s.ledger.Applied()
	s.logger.Info("store open", "dir", s.cfg.Dir, "member", s.id, "replayed", last-applied, "entry", last,
		"took", s.cfg.Now().Sub(started), "write", s.log.Method())
	return nil
}

// foreign returns nil for the machine's own file system.
func foreign(fs wal.FS) wal.FS {
	if fs == wal.DiskFS() {
		return nil
	}
	return fs
}

// openParts opens log, state and core from the folder. Where the state came as a
// snapshot the log goes on behind it.
func (s *Store) openParts() (err error) {
	s.log, err = wal.Open(s.dir.WAL(), wal.Options{
		FS: s.cfg.FS, SegmentBytes: s.cfg.SegmentBytes, FloorBytes: s.cfg.FreeSpaceFloorBytes, Logger: s.logger,
		Inline: s.cfg.Deterministic,
	})
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	if s.ledger, err = s.openLedger(); err != nil {
		return fmt.Errorf("open the state: %w", err)
	}
	applied, term := s.ledger.Applied()
	if p := s.dir.Node().LogRestart; p != nil {
		if !s.logHolds(applied, term) {
			if err := s.log.Restart(applied, term); err != nil {
				return fmt.Errorf("go on with the log behind the snapshot at entry %d: %w", applied, err)
			}
		}
		if err := s.dir.LogRestarted(); err != nil {
			return err
		}
	}
	if last := s.log.LastIndex(); applied > last {
		return fmt.Errorf("%w: the state holds entry %d, but the log in %s ends at %d", errStrangers, applied, s.dir.WAL(), last)
	}
	if first := s.log.FirstIndex(); applied+1 < first {
		return fmt.Errorf("%w: the state ends at entry %d, but the log in %s begins at %d", errStrangers, applied, s.dir.WAL(), first)
	}
	s.core, err = newCore(s.id, &s.cfg, s.log, s.ledger, s.logger)
	if err != nil {
		return err
	}
	s.writer.state = s.log.State()
	s.term.Store(s.writer.state.Term)
	s.membersChanged()
	return nil
}

// openLedger opens the state. Where Pebble can't go on it holds its callers for ever,
// so that this one does not call it itself.
func (s *Store) openLedger() (*ledger.Ledger, error) {
	type result struct {
		ledger *ledger.Ledger
		err    error
	}
	var (
		mu     sync.Mutex
		opened bool
		ended  = make(chan result, 2)
	)
	fatal := func(err error) {
		mu.Lock()
		later := opened
		if !later {
			opened = true
			ended <- result{err: err}
		}
		mu.Unlock()
		if later {
			s.fatalState(err)
		}
		select {}
	}
	go func() {
		l, err := ledger.Open(ledger.Options{
			FS: s.cfg.FS, Dir: s.dir.State(), CacheBytes: s.cfg.CacheBytes, CheckpointBytes: s.cfg.CheckpointBytes,
			Logger: s.logger, Fatal: fatal, Damaged: s.fail, NoCompactions: s.cfg.Deterministic,
		})
		mu.Lock()
		opened = true
		ended <- result{l, err}
		mu.Unlock()
	}()
	r := <-ended
	return r.ledger, r.err
}

// logHolds reports whether the log has the entry: then what follows it there may
// count towards a majority, and must stay.
func (s *Store) logHolds(index, term uint64) bool {
	if index+1 < s.log.FirstIndex() || index > s.log.LastIndex() {
		return false
	}
	t, err := s.log.Term(index)
	return err == nil && t == term
}

// recover brings the state up to what the log knows to be committed; a lone
// voter elects itself, which commits the rest.
func (s *Store) recover() error {
	s.inbox.put(input{call: func(*raft.RawNode) {}}) // it has something to hand out already
	s.settle()
	if s.alone.Load() {
		s.inbox.put(input{call: campaign})
		s.settle()
		if s.writer.full.Load() {
			return fmt.Errorf("elect: %w", wal.ErrNoSpace)
		}
		if s.Err() == nil && !s.leading.Load() {
			return errors.New("elect: the only voter did not become leader")
		}
	}
	return s.Err()
}

// Alone reports whether this node is the cluster's only voter.
func (s *Store) Alone() bool { return s.alone.Load() }

// MaxInFlight implements store.Store. What would be refused need not wait for it. While
// no leader is known there is room for one more batch than may have a number. It is
// refused when the node has been cut off for long, and with it all that wait behind it,
// whatever the others come to.
func (s *Store) MaxInFlight() int {
	switch {
	case s.admit() != quipu.CodeOK:
		return math.MaxInt
	case s.ahead():
		return 0
	case s.leaderless.Load() != nil:
		return store.KeptResults + 1
	case s.alone.Load(), s.outbox.distance.near.Load():
		return 1 // more, smaller batches cost more than they gain
	}
	return store.KeptResults
}

// OnRoom implements store.Roomy: what waits behind a batch that finds no leader, or no room
// on the disk, is to hear of that too.
func (s *Store) OnRoom(f func()) { s.roomy.Store(&f) }

// tellRoom is called when there is no leader any more, or writes are refused from now on.
func (s *Store) tellRoom() {
	if f := s.roomy.Load(); f != nil {
		(*f)()
	}
}

// Submit implements store.Store.
func (s *Store) Submit(b *store.Batch, done func(*store.Batch)) {
	if code := s.admit(); code != quipu.CodeOK {
		b.Code = code
		done(b)
		return
	}
	j := s.recycled.Get().(*job)
	j.batch, j.done, j.code, j.lent = b, done, quipu.CodeOK, false
	j.entry = ledger.Entry{Type: ledger.EntryBatch, Incarnation: s.life.id, Batch: b}
	s.jobs.put(j)
	s.stir()
	if b.Ops >= s.cfg.HandoverOps {
		s.driver.Wake()
		return
	}
	if !s.answering.Load() {
		s.drive()
	}
}

// admit refuses what can't be served now.
func (s *Store) admit() quipu.Code {
	switch {
	case s.failed.Load() != nil, s.closing.Load(), !s.life.begun.Load():
		return quipu.CodeNotReady
	case s.checkpoints.diskFull():
		return quipu.CodeDiskFull
	case s.peers.disagree.Load():
		return quipu.CodeNotReady
	case s.cutOff():
		return quipu.CodeNoMajority
	case s.checkpoints.failed.Load() && s.ahead():
		return quipu.CodeBusy // nobody knows for how long
	}
	return quipu.CodeOK
}

// cutOff reports whether there has been no leader for so long that callers should
// hear it. Until then batches wait for the next one: a leader's death is latency.
// They are told early enough to hear that nothing was applied, and why, before
// their deadline makes it unknown.
func (s *Store) cutOff() bool {
	return s.withoutLeader() > s.cfg.Deadline/2
}

// withoutLeader returns for how long no leader has been known, 0 if one is.
func (s *Store) withoutLeader() time.Duration {
	if since := s.leaderless.Load(); since != nil {
		return s.cfg.Now().Sub(*since)
	}
	return 0
}

// refuseWaiting ends the batches that wait for a number where the node is cut off.
func (s *Store) refuseWaiting() {
	if !s.cutOff() {
		return
	}
	jobs := s.jobs.claim()
	if jobs == nil {
		return
	}
	for _, j := range jobs {
		j.code = quipu.CodeNoMajority
		s.answers.put(j)
	}
	s.jobs.finish()
}

// aheadLogs bounds the log that a restart replays if checkpoints are slow or fail: so many
// times LogBytes.
const aheadLogs = 4

// ahead reports whether checkpoints have to catch up before callers' batches go on.
func (s *Store) ahead() bool {
	return s.checkpoints != nil && s.checkpoints.behind.Load() >= aheadLogs*s.cfg.LogBytes || s.changesAhead()
}

// changesAhead reports whether so much has changed that checkpoints have to catch up.
func (s *Store) changesAhead() bool {
	if !s.parts.TryRLock() {
		return false
	}
	defer s.parts.RUnlock()
	return s.ledger.Ahead()
}

// maxRounds is for how many rounds a caller works for others.
const maxRounds = 16

// drive works on all lanes until there is nothing to do. A disk that is slow is left to the
// driver: a goroutine that waited for it would read no message meanwhile, and each message
// would be a write of its own, where one write can take all that have come.
func (s *Store) drive() {
	for range maxRounds {
		slow := s.writer.slow.Load()
		if !s.round(!slow) {
			if slow && !s.appends.idle() {
				s.driver.Wake()
			}
			return
		}
	}
	s.driver.Wake()
}

// driveOn is the driver's step.
func (s *Store) driveOn() time.Duration {
	for s.round(true) {
	}
	return background.Never
}

// round looks at each lane once, but at that of the log only if it may write, and reports
// whether there was anything to do.
func (s *Store) round(write bool) bool {
	if !s.parts.TryRLock() {
		return false // a snapshot is being installed, which drives afterwards, or the store closes
	}
	if s.shut {
		s.parts.RUnlock()
		return false
	}
	worked := s.number()
	if inputs := s.inbox.claim(); inputs != nil {
		worked = true
		s.core.mu.Lock()
		for i := range inputs {
			s.take(&inputs[i])
		}
		s.ready()
		s.core.mu.Unlock()
		s.inbox.finish()
		if s.newLeader.CompareAndSwap(true, false) {
			s.resend()
			s.ask()
		}
		s.flush()
	}
	worked = write && s.write() || worked
	worked = s.applyAll() || worked
	s.parts.RUnlock()
	worked = s.serveReads(false) || worked
	return s.answer() || worked
}

// number gives waiting batches their numbers, as many as may be under way, and
// proposes them or sends them to the leader. While none is known, or this one does
// not know the time yet, they wait without a number, so that they can still be
// refused.
func (s *Store) number() bool {
	if s.outbox.room() <= 0 || s.leader.Load() == 0 || s.leading.Load() && !s.clock.isSet() {
		return false
	}
	jobs := s.jobs.claim()
	if jobs == nil {
		return false
	}
	n := 0
	for ; n < len(jobs) && s.outbox.room() > 0; n++ {
		j := jobs[n]
		if code := s.reserve(j.batch); code != quipu.CodeOK {
			j.code = code // refused before it has a number
			s.answers.put(j)
			continue
		}
		s.outbox.next(j)
		j.entry.Stamp = s.stamp()
		entry, here := ledger.AppendEntry(j.data[:0], &j.entry), s.leading.Load()
		j.data, j.lent = entry, !here
		s.outbox.add(j, s.cfg.Now()) // from now on others may send it, end it, and use the job again
		s.propose(entry, here)
	}
	if n == len(jobs) {
		s.jobs.finish()
	} else {
		s.jobs.putBack(jobs[n:])
	}
	if s.Err() != nil { // meanwhile, and nobody else ends them
		s.abandon(quipu.CodeUnknown)
	}
	s.flush()
	return true
}

// propose gives a numbered batch to the core here, or to whoever leads. Where
// nobody is known to, it waits in the outbox until somebody is.
func (s *Store) propose(entry []byte, here bool) {
	leader := s.leader.Load()
	switch {
	case here:
		s.inbox.put(input{propose: entry})
	case leader != 0:
		s.cfg.Transport.Send(leader, kindForward, entry)
	default:
		s.outbox.missed()
	}
}

// resend sends again what may have been lost.
func (s *Store) resend() {
	if s.leader.Load() == 0 {
		return
	}
	for _, entry := range s.outbox.again(s.cfg.Now()) {
		s.propose(entry, s.leading.Load())
	}
}

// reserve makes sure that a lone node's log has room for the batch, so that it
// can be refused before it has a number. In a cluster the others' logs count as
// much; there the floor of free space is what refuses.
func (s *Store) reserve(b *store.Batch) quipu.Code {
	switch {
	case !ledger.Holds(b):
		return quipu.CodeInvalid
	case !s.alone.Load():
		return quipu.CodeOK
	}
	s.writer.mu.Lock()
	defer s.writer.mu.Unlock()
	switch err := s.log.Reserve(b.Bytes + entryOverhead); {
	case err == nil:
		return quipu.CodeOK
	case errors.Is(err, wal.ErrNoSpace):
		return quipu.CodeDiskFull
	default:
		return quipu.CodeNotReady
	}
}

// entryOverhead bounds the encoding of an entry beside its batch's records.
const entryOverhead = 1 << 10

// answer calls the callbacks of batches that have ended, in order.
func (s *Store) answer() bool {
	jobs := s.answers.claim()
	if jobs == nil {
		return false
	}
	s.answering.Store(true)
	for _, j := range jobs {
		s.finish(j)
	}
	s.answering.Store(false)
	s.answers.finish()
	return true
}

// finish gives a batch its end.
func (s *Store) finish(j *job) {
	b, done := j.batch, j.done
	b.Code = j.code
	j.batch, j.done, j.entry = nil, nil, ledger.Entry{}
	if j.lent || cap(j.data) > maxKeptData {
		j.data = nil
	}
	s.recycled.Put(j)
	done(b)
}

const maxKeptData = 1 << 20

// fail ends the store: who waits for an entry that may be in the log is told
// unknown, who waits for a number is refused, and the process is to end.
func (s *Store) fail(err error) {
	err = judge(err, s.cfg.Dir)
	if !s.failed.CompareAndSwap(nil, &err) {
		return
	}
	s.logger.Error("the store can't go on", "error", err)
	s.inbox.close()
	s.appends.close()
	s.applies.close()
	s.abandon(quipu.CodeUnknown)
	if s.driver != nil { // else the store is being opened, and nobody waits
		s.driver.Wake() // who waits is told by the driver, if not by this goroutine
	}
	s.cfg.Fatal(err)
}

// abandon ends what is under way with the code, and what has no number yet as
// not applied.
func (s *Store) abandon(code quipu.Code) {
	for _, j := range s.outbox.drain() {
		j.code = code
		s.answers.put(j)
	}
	if jobs := s.jobs.claim(); jobs != nil {
		for _, j := range jobs {
			j.code = quipu.CodeNotReady
			s.answers.put(j)
		}
		s.jobs.finish()
	}
}

// fatalState is the ledger's way to say that Pebble can't go on. It must not
// return to Pebble.
func (s *Store) fatalState(err error) {
	err = fmt.Errorf("the state's store: %w", err)
	s.fail(err)
	select {
	case s.stuck <- err:
	default:
	}
	select {}
}

// Err returns why the store has failed, nil if it has not.
func (s *Store) Err() error {
	if err := s.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// Close ends what is under way, writes a checkpoint so that the next start has
// nothing to replay, and closes. The caller has stopped submitting. Batches that
// no majority takes are told unknown.
func (s *Store) Close() error {
	if s.closing.Swap(true) {
		return nil
	}
	s.sweeper.close()
	if s.alone.Load() {
		s.settle()
	}
	s.tasks.Close()
	s.parts.Lock() // whoever works on a lane ends first; nobody begins
	s.shut = true
	s.parts.Unlock()
	s.abandon(quipu.CodeUnknown)
	s.answer()
	s.serveReads(true)
	s.parts.Lock()
	defer s.parts.Unlock()
	var err error
	if s.Err() == nil {
		err = errors.Join(s.checkpoints.last(), s.log.MarkDurable())
	}
	return errors.Join(err, s.closeParts())
}

// errKilled is what the store answers after Kill.
var errKilled = errors.New("the node was killed")

// Kill lets go of files and memory and does nothing else that an orderly stop
// does: nobody is answered, nothing is written. For simulations of a crash,
// where the process goes on.
func (s *Store) Kill() error {
	s.closing.Store(true)
	s.failed.CompareAndSwap(nil, &errKilled)
	s.tasks.Close()
	s.parts.Lock()
	defer s.parts.Unlock()
	return s.closeParts()
}

// settle works on the lanes until nothing is left to do on any, also for who else
// works on one, or until the log has no room.
func (s *Store) settle() {
	for s.Err() == nil {
		s.driveOn()
		s.parts.Lock() // waits for the others
		idle := s.jobs.idle() && s.inbox.idle() && s.appends.idle() && s.applies.idle() && s.answers.idle()
		s.parts.Unlock()
		s.driver.Wake() // who was turned away by the lock left its work
		if idle || s.writer.full.Load() {
			return
		}
	}
}

// closeParts closes what was opened, the folder's lock last.
func (s *Store) closeParts() error {
	var errs []error
	if s.ledger != nil {
		errs = append(errs, s.ledger.Close())
	}
	if s.log != nil {
		errs = append(errs, s.log.Close())
	}
	if s.dir != nil {
		errs = append(errs, s.dir.Close())
	}
	return errors.Join(errs...)
}
