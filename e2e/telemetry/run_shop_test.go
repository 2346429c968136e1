//go:build integration

package telemetry

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// wrappedShop is a service under quipu run, and a Quipu cluster behind HAProxy.
//
// Each service in testdata/run has the routes POST /orders and POST /errors. Their handlers increment
// shop_handled_total, and answer with the worker's process ID and the status 200 or 500. While it loads, the master
// process increments shop_starts_total, and then prints "master" and its ID.
type wrappedShop struct {
	middleware
	*shopTraffic
	t        *testing.T
	random   *rand.Rand
	quipu    *e2e.Cluster
	balancer string // the address of HAProxy

	server      string // the address to which quipu run exports
	dir         string
	metricsAddr string
	args, env   []string // of the service

	service  *processTree // includes quipu run, unless that is a sidecar
	exporter *processTree // quipu run
	master   int          // the ID of the service's first process
	starts   int64
}

// newWrappedShop starts Quipu, but not the service.
func newWrappedShop(t *testing.T, m middleware) *wrappedShop {
	s := &wrappedShop{
		middleware: m, shopTraffic: newShopTraffic(t), t: t, random: rand.New(rand.NewPCG(e2e.RandomSeed(t), 0)),
		quipu: e2e.StartLoopbackCluster(t, 3), dir: t.TempDir(),
	}
	s.balancer = e2e.StartBalancer(t, "haproxy", "", s.quipu.Nodes).Addrs["http"]
	s.server, s.metricsAddr = s.balancer, s.addr
	if m.metricsPort {
		s.metricsAddr = e2e.FreeAddr(t)
	}
	s.args, s.env = m.command(t, s.addr, s.metricsAddr)
	return s
}

func (s *wrappedShop) runCommand() []string {
	return []string{
		e2e.Binary, "run", "--server", s.server, "--service", "shop", "--node", "web", "--dir", s.dir,
		"--interval", "100ms",
	}
}

// start starts the service and quipu run, unless they are running.
func (s *wrappedShop) start() {
	s.t.Helper()
	if s.sidecar && (s.exporter == nil || isClosed(s.exporter.allExited)) {
		s.exporter = startProcessTree(s.t, s.runCommand(), nil)
	}
	if s.service != nil && !isClosed(s.service.allExited) {
		return
	}
	if s.sidecar {
		live := filepath.Join(s.dir, "live")
		if err := os.MkdirAll(live, 0o700); err != nil {
			s.t.Fatal(err)
		}
		s.service = startProcessTree(s.t, s.args, append(s.env, "PROMETHEUS_MULTIPROC_DIR="+live))
	} else {
		s.service = startProcessTree(s.t, slices.Concat(s.runCommand(), []string{"--"}, s.args), s.env)
		s.exporter = s.service
	}
	s.starts++
	e2e.WaitUntil(s.t, "the service to load", func() bool {
		if isClosed(s.service.allExited) {
			s.t.Fatalf("the service has exited:\n%s", s.service.output.String())
		}
		ids := e2e.Submatches(`(?m)^master (\d+)\n`, s.service.output.String())
		if len(ids) > 0 {
			s.master, _ = strconv.Atoi(ids[0])
		}
		return len(ids) > 0
	})
	waitForPort(s.t, s.addr)
}

// stop ends the service and then quipu run with SIGTERM, so that all counts are exported.
func (s *wrappedShop) stop() {
	s.t.Helper()
	for _, p := range []*processTree{s.service, s.exporter} {
		p.root.Signal(syscall.SIGTERM)
		p.waitForAll()
	}
}

// killWorker kills the process that has answered last. In a service without workers, that is the master.
func (s *wrappedShop) killWorker() {
	s.t.Helper()
	e2e.WaitUntil(s.t, "an answer from a running worker", func() bool {
		worker := int(s.lastWorker.Swap(0))
		if worker == s.master {
			s.killService()
			return true
		}
		return worker != 0 && s.service.killMember(worker)
	})
}

// killService kills the master. Its workers go on until quipu run has exited, and are then killed, as by systemd.
func (s *wrappedShop) killService() {
	s.t.Helper()
	if !s.service.killMember(s.master) {
		s.t.Fatalf("the master is not running:\n%s", s.service.output.String())
	}
	if got, want := s.service.waitForRoot(), 128+int(syscall.SIGKILL); !s.sidecar && got != want {
		s.t.Errorf("quipu run has the exit code %d, want %d", got, want)
	}
	s.service.killAll()
}

// killWrapper kills only quipu run. Unless that is a sidecar, the service must then stop by itself.
func (s *wrappedShop) killWrapper() {
	s.t.Helper()
	if err := s.exporter.root.Kill(); err != nil {
		s.t.Fatalf("quipu run: %v\n%s", err, s.exporter.output.String())
	}
	s.exporter.waitForAll()
}

func (s *wrappedShop) killServiceAndWrapper() {
	s.exporter.killAll()
	s.service.killAll()
}

// killNode kills the leader or a random node of Quipu. It stays down until the next call.
func (s *wrappedShop) killNode() {
	s.startNodes()
	node := s.quipu.Nodes[s.random.IntN(len(s.quipu.Nodes))]
	if s.random.IntN(2) == 0 {
		node = s.quipu.Leader()
	}
	node.Kill()
}

func (s *wrappedShop) startNodes() {
	for _, n := range s.quipu.Nodes {
		if n.Cmd == nil {
			n.Start()
		}
	}
}

// killUnderLoad does each of the five kinds of kill, in a random order, and repeats that for a number of rounds.
// Afterward, everything is running again.
func (s *wrappedShop) killUnderLoad(rounds int) {
	defer s.startLoad()()
	kills := []func(){s.killWorker, s.killService, s.killWrapper, s.killServiceAndWrapper, s.killNode}
	for range rounds {
		for _, i := range s.random.Perm(len(kills)) {
			s.waitForAnswers(1 + s.random.Int64N(150))
			kills[i]()
			s.start()
		}
	}
	s.startNodes()
}
