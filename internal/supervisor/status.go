package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// Files of a cluster's folder, beside one folder for each node.
const (
	statusFile = "cluster.json"
	eventsFile = "events.jsonl"
	logDir     = "log"
)

// Status is what cluster.json tells of a cluster on this machine.
type Status struct {
	// PID is the supervisor's.
	PID     int       `json:"pid"`
	Started time.Time `json:"started"`
	State   State     `json:"state"`
	// Database is where the nodes count; empty if in their own folders.
	Database string `json:"database,omitempty"`
	// Detection is what detects failures: membership, etcd or zookeeper.
	Detection string `json:"detection"`
	// HTTP and RESP are where clients connect: to the balancer, or to the first node.
	HTTP     string           `json:"http"`
	RESP     string           `json:"resp"`
	Nodes    []*ProgramStatus `json:"nodes"`
	Balancer *ProgramStatus   `json:"balancer,omitempty"`
}

// ProgramStatus is the state of a node, or of the balancer.
type ProgramStatus struct {
	Name  string `json:"name"`
	State State  `json:"state"`
	PID   int    `json:"pid,omitempty"` // 0 while there is no process
	HTTP  string `json:"http"`
	RESP  string `json:"resp"`
	Peer  string `json:"peer,omitempty"`
	Log   string `json:"log"`
	// Member: it belongs to the cluster, as that was heard last.
	Member bool `json:"member,omitempty"`
	// Incarnation is the one that the cluster heard last.
	Incarnation string `json:"incarnation,omitempty"`
	// Trouble is why it does not serve: how it ended last, or what it says while it is not ready.
	Trouble string `json:"trouble,omitempty"`
	// Restarts counts since the supervisor's start.
	Restarts int `json:"restarts"`
	// Counters are the node's own as they were read last.
	Counters    Counters `json:"counters,omitempty"`
	LastRestore *Restore `json:"lastRestore,omitempty"`
}

// Restore compares a node's own counters before it ended and after it was ready
// again.
type Restore struct {
	Ended  time.Time `json:"ended"`
	Why    string    `json:"why"`
	TookMs int64     `json:"tookMs"` // from its end until it was ready
	// Before and After are nil where the counters could not be read.
	Before Counters `json:"before,omitempty"`
	After  Counters `json:"after,omitempty"`
}

// State is the state of a node, the balancer, or the cluster.
type State string

// The states.
const (
	StateStarting State = "starting"
	StateReady    State = "ready"
	StateNotReady State = "not ready"
	StateWaiting  State = "waiting" // to be restarted
	StateGaveUp   State = "gave up"
	StateStopping State = "stopping"
	StateStopped  State = "stopped"
	StateUnknown  State = "unknown" // its supervisor was killed, and it may go on
)

var (
	// ErrNoCluster says that a folder holds no cluster.
	ErrNoCluster = errors.New("there is no cluster here")
	// ErrNotRunning says that no supervisor runs the cluster.
	ErrNotRunning = errors.New("the cluster is not running")
)

// ReadStatus reads the status of the cluster in a folder. After kill -9 of its
// supervisor it is that of the last moment: see ReadStatusNow.
func ReadStatus(dir string) (*Status, error) {
	data, err := os.ReadFile(filepath.Join(dir, statusFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w", dir, ErrNoCluster)
	}
	if err != nil {
		return nil, err
	}
	s := new(Status)
	if err := json.Unmarshal(data, s); err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(dir, statusFile), err)
	}
	return s, nil
}

// ReadStatusNow is ReadStatus for people: of a cluster whose supervisor was killed it does
// not repeat that supervisor's last word.
func ReadStatusNow(dir string) (*Status, error) {
	s, err := ReadStatus(dir)
	if err != nil || s.PID == 0 || Running(dir) {
		return s, err
	}
	s.PID, s.State = 0, stateOrphaned
	for _, p := range s.programs() {
		p.PID, p.State = 0, stateOrphaned
	}
	return s, nil
}

// programs are the nodes and the balancer, if there is one.
func (s *Status) programs() []*ProgramStatus {
	if s.Balancer == nil {
		return s.Nodes
	}
	return append(slices.Clip(s.Nodes), s.Balancer)
}

// Ready reports whether all has been ready, and still is.
func (s *Status) Ready() bool { return s.State == StateReady && s.allReady() }

func (s *Status) allReady() bool {
	return !slices.ContainsFunc(s.programs(), func(p *ProgramStatus) bool { return p.State != StateReady })
}

// Troubles returns why programs do not serve, by their names.
func (s *Status) Troubles() map[string]string {
	all := make(map[string]string)
	for _, p := range s.programs() {
		if p.Trouble != "" {
			all[p.Name] = p.Trouble
		}
	}
	return all
}

// GivenUp returns a program that is not started any more, nil if there is none.
func (s *Status) GivenUp() *ProgramStatus {
	for _, p := range s.programs() {
		if p.State == StateGaveUp {
			return p
		}
	}
	return nil
}

// members returns the nodes that belonged to the cluster. Those that count in a database form none.
func (s *Status) members() (names []string) {
	for _, n := range s.Nodes {
		if n.Member && s.Database == "" {
			names = append(names, n.Name)
		}
	}
	return names
}

// write replaces the file whole, so that a reader never sees half of it.
func (s *Status) write(dir string) error {
	data, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	path := filepath.Join(dir, statusFile)
	if err := os.WriteFile(path+".new", append(data, '\n'), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// Running reports whether a supervisor runs the cluster in a folder.
func Running(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, statusFile)); err != nil {
		return false
	}
	if datadir.Holds(dir) {
		return false // it is that node which may hold the lock
	}
	lock, err := datadir.Lock(dir)
	if err != nil {
		return true
	}
	lock.Close()
	return false
}

// Stop has the supervisor of a cluster end it in order, and returns when it has. It
// returns ErrNotRunning if there is none.
func Stop(ctx context.Context, dir string) error {
	status, err := ReadStatus(dir)
	if err != nil {
		return err
	}
	if status.PID == 0 || !Running(dir) {
		return ErrNotRunning
	}
	process, err := os.FindProcess(status.PID)
	if err == nil {
		err = process.Signal(syscall.SIGTERM)
	}
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop process %d: %w", status.PID, err)
	}
	for Running(dir) {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("process %d has not ended yet: %w", status.PID, ctx.Err())
		}
	}
	return nil
}

// Write prints the nodes as a table, with what the last restart of each restored.
func (s *Status) Write(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tSTATE\tPROCESS\tHTTP\tREDIS PROTOCOL\tRESTARTS\tLAST RESTORE")
	for _, p := range s.programs() {
		restore := "-"
		if r := p.LastRestore; r != nil {
			restore = fmt.Sprintf("%s in %s: requests %s before, %s after", r.Ended.Format(time.DateTime), brief(time.Duration(r.TookMs)*time.Millisecond), r.Before.Tell("requests"), r.After.Tell("requests"))
		}
		process := "-"
		if p.PID != 0 {
			process = strconv.Itoa(p.PID)
		}
		fmt.Fprintf(t, "%s\t%s\t%s\thttp://%s\t%s\t%d\t%s\n", p.Name, p.State, process, p.HTTP, p.RESP, p.Restarts, restore)
	}
	return t.Flush()
}

// Of returns the status of a program, an empty one if there is no such.
func (s *Status) Of(name string) *ProgramStatus {
	if s.Balancer != nil && s.Balancer.Name == name {
		return s.Balancer
	}
	for _, n := range s.Nodes {
		if n.Name == name {
			return n
		}
	}
	return new(ProgramStatus)
}
