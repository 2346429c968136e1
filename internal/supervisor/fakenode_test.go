package supervisor

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/wire"
)

// TestMain lets the test binary double as a fake node or a supervisor process.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[1] == "fake-node" {
		os.Exit(fakeNode(os.Args[2], os.Args[3]))
	}
	if len(os.Args) > 2 && os.Args[1] == "fake-supervisor" {
		os.Exit(runSupervisorProcess(os.Args[2], os.Args[3:]))
	}
	os.Setenv("GORACE", "atexit_sleep_ms=0") // the race detector would delay each fake node's exit
	os.Exit(m.Run())
}

// fakeNode serves the endpoints that the supervisor uses and returns an exit code. path is DIR/NAME.
// Tests control the node with GET /exit?code=N, GET /unready?reason=TEXT and these files in DIR:
//
//	members        the response to GET /v1/nodes, shared by all nodes
//	NAME.requests  the value of the node's "requests" counter
//	NAME.exits     exit on startup with the code in this file
//	NAME.busy      fail the first request for counters
//	NAME.mute      fail all requests for counters
//	NAME.lingers   after SIGTERM, close the port but do not exit while this file exists
func fakeNode(path, addr string) int {
	dir := filepath.Dir(path)
	if code, err := os.ReadFile(path + ".exits"); err == nil {
		n, _ := strconv.Atoi(string(code))
		fmt.Println("one line\nthe reason")
		return n
	}
	_, err := os.Stat(path + ".busy")
	var busy atomic.Bool
	busy.Store(err == nil)
	var notReadyReason string
	count := func(name string) int64 {
		text, _ := os.ReadFile(filepath.Join(dir, name+".requests"))
		n, _ := strconv.ParseInt(string(text), 10, 64)
		return n
	}

	http.HandleFunc("/livez", func(http.ResponseWriter, *http.Request) {})
	http.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		if notReadyReason != "" {
			http.Error(w, notReadyReason, http.StatusServiceUnavailable)
		}
	})
	http.HandleFunc("/unready", func(_ http.ResponseWriter, r *http.Request) {
		notReadyReason = r.URL.Query().Get("reason")
	})
	http.HandleFunc("/exit", func(_ http.ResponseWriter, r *http.Request) {
		code, _ := strconv.Atoi(r.URL.Query().Get("code"))
		os.Exit(code)
	})
	http.HandleFunc("GET /v1/nodes", func(w http.ResponseWriter, _ *http.Request) {
		membership, err := os.ReadFile(filepath.Join(dir, "members"))
		if err != nil {
			membership = []byte(`{"leader":"n1"}`)
		}
		w.Write(membership)
	})
	http.HandleFunc("GET /v1/nodes/{node}/counters", func(w http.ResponseWriter, r *http.Request) {
		if _, err := os.Stat(path + ".mute"); err == nil || busy.Swap(false) {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintf(w, `{"counters":{"requests":%d}}`, count(r.PathValue("node")))
	})

	stop, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	server := &http.Server{Addr: addr}
	go func() {
		<-stop.Done()
		server.Close()
	}()
	if err := server.ListenAndServe(); stop.Err() == nil {
		fmt.Println(err)
		return 1
	}
	for {
		time.Sleep(time.Millisecond)
		if _, err := os.Stat(path + ".lingers"); err != nil {
			break
		}
	}
	return 0
}

// runSupervisorProcess supervises fake nodes, given as name=addr, until the test kills the process.
func runSupervisorProcess(dir string, nodes []string) int {
	var programs []Program
	for _, n := range nodes {
		name, addr, _ := strings.Cut(n, "=")
		programs = append(programs, fakeProgram(dir, name, addr))
	}
	fmt.Println(New(Config{Dir: dir, Nodes: programs, Timing: testTiming()}).Run(context.Background()))
	return 1
}

func fakeProgram(dir, name, addr string) Program {
	self, err := os.Executable()
	if err != nil {
		panic(err)
	}
	command := []string{self, "fake-node", filepath.Join(dir, name), addr}
	return Program{Name: name, Command: command, HTTP: addr, LivePath: "/livez", ReadyPath: "/readyz"}
}

// testTiming returns short intervals that still tolerate a busy machine.
func testTiming() Timing {
	return Timing{
		HealthPeriod: 200 * time.Millisecond, HealthFailures: 3, InitialBackoff: time.Millisecond, HealthyAfter: time.Hour,
	}
}

// setMembership atomically sets the fake nodes' response to GET /v1/nodes.
func setMembership(t *testing.T, dir string, membership wire.Nodes) {
	t.Helper()
	data, err := json.Marshal(membership)
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "members.new"), data, 0o644)
	}
	if err == nil {
		err = os.Rename(filepath.Join(dir, "members.new"), filepath.Join(dir, "members"))
	}
	if err != nil {
		t.Fatal(err)
	}
}
