package supervisor

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// Event is a state change that the supervisor observed or caused.
type Event struct {
	Time time.Time `json:"time"`
	// Node is the name of the program, or empty if the event concerns the whole cluster.
	Node   string    `json:"node,omitempty"`
	Type   EventType `json:"type"`
	Detail string    `json:"detail,omitempty"`
	PID    int       `json:"pid,omitempty"`
	// Restore is set only for EventRestored.
	Restore *RestoreReport `json:"restore,omitempty"`
}

// EventType identifies the kind of an Event.
type EventType string

// Event types.
const (
	EventStarted    EventType = "started"
	EventReady      EventType = "ready"
	EventNotReady   EventType = "not ready"
	EventSuspected  EventType = "suspected" // the node lost its lease
	EventAlive      EventType = "alive"     // a suspected node holds a lease again
	EventHung       EventType = "hung"      // the process is unresponsive and will be killed
	EventExited     EventType = "exited"
	EventRestarting EventType = "restarting"
	EventRestored   EventType = "restored" // a restarted node is ready; see Event.Restore
	EventFailed     EventType = "failed"   // the program will not be restarted
	EventStopping   EventType = "stopping"
	EventStopped    EventType = "stopped"
	EventLogError   EventType = "log error" // a log or the status file cannot be written; supervision continues
)

// maxLogBytes is the size at which a log file is rotated.
const maxLogBytes = 64 << 20

// journal maintains the event log and the status file, and passes each event to Config.OnEvent. It is
// safe for concurrent use.
type journal struct {
	dir     string
	onEvent func(Event)

	mu          sync.Mutex // held across writes and onEvent, so that both see events in the same order
	events      *os.File
	status      Status
	writeFailed bool // the last write failed
}

func newJournal(dir string, onEvent func(Event), status Status) (*journal, error) {
	events, err := os.OpenFile(filepath.Join(dir, eventsFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	j := &journal{dir: dir, onEvent: onEvent, events: events, status: status}
	if err := j.status.write(dir); err != nil {
		events.Close()
		return nil, err
	}
	return j, nil
}

// record logs an event and applies update, if not nil, to the status.
func (j *journal) record(e Event, update func(*Status)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	e.Time = time.Now()
	e.PID = j.status.Program(e.Node).PID // read first, because update clears the PID on exit
	if update != nil {
		update(&j.status)
	}
	p := j.status.Program(e.Node)
	switch e.Type {
	case EventExited, EventHung, EventNotReady:
		p.LastError = e.Detail
	case EventReady:
		p.LastError = ""
	}
	if e.PID == 0 {
		e.PID = p.PID // the process has just started
	}

	line, err := json.Marshal(&e)
	if err == nil {
		_, err = j.events.Write(append(line, '\n'))
	}
	j.reportWriteError(errors.Join(err, j.status.write(j.dir), rotate(j.events.Name(), maxLogBytes)))
	j.onEvent(e) // last, so that the callback can read the updated status file
}

// updateStatus applies update without recording an event. It rewrites the file only if the status has changed.
func (j *journal) updateStatus(update func(*Status)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	before := j.status.encode()
	update(&j.status)
	if !bytes.Equal(before, j.status.encode()) {
		j.reportWriteError(j.status.write(j.dir))
	}
}

// rotateLog rotates a program's log if it has reached maxLogBytes.
func (j *journal) rotateLog(logPath string) {
	if err := rotate(logPath, maxLogBytes); err != nil {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.reportWriteError(err)
	}
}

// reportWriteError emits EventLogError for the first of a series of write errors. Write errors are not
// fatal, because a full disk must not stop the supervisor. j.mu must be held.
func (j *journal) reportWriteError(err error) {
	if err != nil && !j.writeFailed {
		j.onEvent(Event{Time: time.Now(), Type: EventLogError, Detail: err.Error()})
	}
	j.writeFailed = err != nil
}

// String formats the event as a human-readable log line.
func (e Event) String() string {
	return fmt.Sprintf("%s  %-8s %-10s %s", e.Time.Format("15:04:05.000"), cmp.Or(e.Node, "cluster"), e.Type, e.Detail)
}

// rotate copies a file of at least maxBytes to path+".1" and truncates it, like logrotate's
// copytruncate. Lines appended between the copy and the truncation are lost.
func rotate(path string, maxBytes int64) error {
	info, err := os.Stat(path)
	if err != nil || info.Size() < maxBytes {
		return err
	}
	src, err := os.Open(path)
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := os.Create(path + ".1")
	if err != nil {
		return err
	}
	defer dst.Close()
	if _, err := io.Copy(dst, src); err != nil {
		return err
	}
	return os.Truncate(path, 0)
}
