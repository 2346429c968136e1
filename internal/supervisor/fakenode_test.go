//go:build unix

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

	"github.com/quipudb/quipu/internal/lease/memberlease"
)

// TestMain lets the test binary be a node too.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[1] == "fake-node" {
		os.Exit(fakeNode(os.Args[2], os.Args[3]))
	}
	if len(os.Args) > 2 && os.Args[1] == "fake-supervisor" {
		os.Exit(fakeSupervisor(os.Args[2], os.Args[3:]))
	}
	os.Setenv("GORACE", "atexit_sleep_ms=0") // the nodes are to end at once
	os.Exit(m.Run())
}

// fakeNode serves what the supervisor asks a node for. What its cluster would know
// lies in files that all share: DIR/NAME.requests, the counter, and DIR/members, the
// answer of GET /v1/nodes where it is not the usual one. A test has it do things: GET /exit?code=1, /unready.
func fakeNode(path, addr string) int {
	dir := filepath.Dir(path)
	if code, err := os.ReadFile(path + ".exits"); err == nil { // at once
		n, _ := strconv.Atoi(string(code))
		fmt.Println("one line\nthe reason")
		return n
	}
	_, err := os.Stat(path + ".busy")
	var busy atomic.Bool // too much so for its first question after its counters
	busy.Store(err == nil)
	var unready string
	count := func(name string) int64 {
		text, _ := os.ReadFile(filepath.Join(dir, name+".requests"))
		n, _ := strconv.ParseInt(string(text), 10, 64)
		return n
	}
	http.HandleFunc("/livez", func(http.ResponseWriter, *http.Request) {})
	http.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		if unready != "" {
			http.Error(w, unready, http.StatusServiceUnavailable)
		}
	})
	http.HandleFunc("/unready", func(_ http.ResponseWriter, r *http.Request) { unready = r.URL.Query().Get("why") })
	http.HandleFunc("/exit", func(_ http.ResponseWriter, r *http.Request) {
		code, _ := strconv.Atoi(r.URL.Query().Get("code"))
		os.Exit(code)
	})
	http.HandleFunc("GET /v1/nodes", func(w http.ResponseWriter, _ *http.Request) {
		told, err := os.ReadFile(filepath.Join(dir, "members"))
		if err != nil {
			told = []byte(`{"leader":"n1"}`)
		}
		w.Write(told)
	})
	http.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"cluster":%q}`, filepath.Base(dir))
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
	for err := error(nil); err == nil; _, err = os.Stat(path + ".lingers") {
		time.Sleep(time.Millisecond)
	}
	return 0
}

// fakeSupervisor supervises the nodes of a folder for a test that kills it.
func fakeSupervisor(dir string, nodes []string) int {
	var programs []Program
	for _, n := range nodes {
		name, addr, _ := strings.Cut(n, "=")
		programs = append(programs, fake(dir, name, addr))
	}
	s, err := New(Config{Dir: dir, Nodes: programs, Timing: quick(), Listen: func(e Event) { fmt.Println(e) }})
	if err == nil {
		err = s.Run(context.Background())
	}
	fmt.Println(err)
	return 1
}

func fake(dir, name, addr string) Program {
	self, err := os.Executable()
	if err != nil {
		panic(err)
	}
	return Program{Name: name, Command: []string{self, "fake-node", filepath.Join(dir, name), addr}, HTTP: addr, Live: "/livez", Ready: "/readyz"}
}

// quick is a Timing in which nothing takes long, and nothing is hurried on a busy
// machine.
func quick() Timing {
	return Timing{HealthPeriod: 200 * time.Millisecond, HealthFailures: 3, FirstPause: time.Millisecond, HealthyAfter: time.Hour}
}

// members writes what the nodes of a folder answer to GET /v1/nodes.
func members(t *testing.T, dir string, told memberlease.Membership) {
	t.Helper()
	data, err := json.Marshal(told)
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
