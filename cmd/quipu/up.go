package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/supervisor"
)

type upCmd struct {
	Data     string `help:"Folder of the cluster; each node has its own in it." env:"QUIPU_DATA" default:"./data" placeholder:"DIR"`
	Nodes    int    `help:"How many nodes (default: those that the folder holds, or 3)." placeholder:"N"`
	LB       string `name:"lb" help:"What stands before them: haproxy, nginx or none." enum:"haproxy,nginx,none" default:"haproxy"`
	HTTPPort int    `help:"Port of HTTP for clients; the nodes have the next higher ones. 0: any free ones." default:"8080" placeholder:"PORT"`
	RESPPort int    `help:"Port of the Redis protocol, likewise." default:"6380" placeholder:"PORT"`
	PeerPort int    `help:"Port of the first node for the others." default:"7380" placeholder:"PORT"`
	Debug    string `help:"Run the first node under delve, which listens there." placeholder:"ADDR"`
	Detach   bool   `help:"Return when all is ready, and let it run in the background." short:"d"`

	Deadline time.Duration `help:"How long a caller waits for an answer." env:"QUIPU_DEADLINE" default:"5s"`

	databaseFlags `embed:""`
	detectFlags   `embed:"" group:"Failure detection"`
}

// Help is printed by quipu up --help.
func (*upCmd) Help() string {
	return `Starts the nodes of a cluster as processes of this machine and a load balancer before them, and keeps them running: one that ends or
hangs is started again. Each step is printed, and kept in DIR/events.jsonl; DIR/cluster.json has the present state, DIR/log the processes'
own words. SIGTERM or Ctrl-C ends all in order; a second one at once, which is equally safe. quipu down ends what runs in the background.`
}

// startPatience bounds how long --detach waits for all to be ready.
const startPatience = 2 * time.Minute

// Run keeps the cluster running until SIGINT or SIGTERM.
func (c *upCmd) Run(ctx context.Context) error {
	db, err := c.databaseFlags.database(slog.New(slog.DiscardHandler))
	if err != nil {
		return &exitError{exitUsage, err}
	}
	place := "" // in the nodes' own folders
	if db != nil {
		place = db.Place
		os.Setenv("QUIPU_CASSANDRA_PASSWORD", c.Cassandra.Password) // the nodes inherit it
	}
	if supervisor.Running(c.Data) {
		status, err := supervisor.ReadStatus(c.Data)
		if err == nil && status.Database != place {
			return fmt.Errorf("%s: already up, and counts in %s; quipu down --data %s stops it", c.Data, cmp.Or(status.Database, "its own folders"), c.Data)
		}
		if err == nil && c.Detach {
			fmt.Printf("already up; quipu down --data %s stops it\n", c.Data)
			if not := c.notTaken(status); len(not) > 0 {
				fmt.Printf("It goes on as it was started, other settings were not taken: %s. Stop it first to change them.\n", strings.Join(not, "; "))
			}
			if c.Nodes != 0 && c.Nodes < len(status.Nodes) && place == "" {
				var names []string
				for _, n := range status.Nodes {
					names = append(names, n.Name)
				}
				fmt.Println(supervisor.HowToShrink(c.Data, status.HTTP, names, c.Nodes))
			}
			return c.greetReady(ctx, 0, func() error {
				if !supervisor.Running(c.Data) {
					return fmt.Errorf("%s: the cluster has ended meanwhile: start it again", c.Data)
				}
				return nil
			})
		}
		return &exitError{exitForGood, fmt.Errorf("%s: already up; quipu down --data %s stops it", c.Data, c.Data)}
	}
	if was, err := supervisor.ReadStatus(c.Data); err == nil && was.Database != "" && place == "" && !hasNodes(c.Data) {
		return &exitError{exitUsage, fmt.Errorf("%s: its nodes counted in %s, and would begin with nothing in their own folders: say --store (for make, STORE=%s), or take another folder (--data, DATA=)",
			c.Data, was.Database, strings.SplitN(was.Database, "/", 2)[0])}
	}
	binary, err := os.Executable()
	if err != nil {
		return err
	}
	detect, err := c.detectFlags.config()
	if err = errors.Join(err, detect.Validate()); err != nil {
		return err
	}
	cfg, err := supervisor.Local{
		Dir: c.Data, Binary: binary, Nodes: c.Nodes, Balancer: c.LB, Debug: c.Debug,
		HTTPPort: c.HTTPPort, RESPPort: c.RESPPort, PeerPort: c.PeerPort, Database: place, Deadline: c.Deadline, Flags: c.shared(),
	}.Config()
	if taken := (*supervisor.PortError)(nil); errors.As(err, &taken) {
		return fmt.Errorf("%w: %s listens there; choose other ports with --%s-port, or, for make, with %s_PORT in .env",
			err, holder(taken.Addr), taken.Of, strings.ToUpper(taken.Of))
	}
	if err != nil {
		return err
	}
	cfg.Detection = detect
	if c.Detach {
		return c.detach(ctx, binary)
	}
	cfg.Listen = func(e supervisor.Event) { fmt.Println(e) }
	s, err := supervisor.New(cfg)
	if err != nil {
		return err
	}
	return s.Run(ctx)
}

// hasNodes reports whether a folder holds nodes of the embedded store.
func hasNodes(dir string) bool {
	found, _ := filepath.Glob(filepath.Join(dir, "*", "NODE")) // the pattern is right
	return len(found) > 0
}

// notTaken tells in what a cluster that runs differs from the one that is asked for.
func (c *upCmd) notTaken(s *supervisor.Status) (not []string) {
	differ := func(what, is, asked string) {
		if is != asked {
			not = append(not, fmt.Sprintf("%s %s, not %s", what, is, asked))
		}
	}
	if c.Nodes != 0 {
		differ("nodes", strconv.Itoa(len(s.Nodes)), strconv.Itoa(c.Nodes))
	}
	balancer := "none"
	if s.Balancer != nil {
		balancer = s.Balancer.Name
	}
	differ("balancer", balancer, c.LB)
	differ("failure detection", s.Detection, c.Detect)
	hasFirst := s.Nodes[0].Name == "n1" // else it was removed, and other nodes have other ports
	if _, port, _ := net.SplitHostPort(s.HTTP); c.HTTPPort != 0 && (hasFirst || s.Balancer != nil) {
		differ("HTTP port", port, strconv.Itoa(c.HTTPPort))
	}
	if _, port, _ := net.SplitHostPort(s.RESP); c.RESPPort != 0 && (hasFirst || s.Balancer != nil) {
		differ("Redis protocol port", port, strconv.Itoa(c.RESPPort))
	}
	if _, port, _ := net.SplitHostPort(s.Nodes[0].Peer); c.PeerPort != 0 && port != "" && hasFirst {
		differ("first port between nodes", port, strconv.Itoa(c.PeerPort))
	}
	return not
}

// shared are the flags that all nodes have, too.
func (c *upCmd) shared() []string {
	return slices.Concat(c.databaseFlags.args(), c.detectFlags.args(), []string{"--deadline", c.Deadline.String()})
}

// detach starts the same command in the background and returns when all is ready.
func (c *upCmd) detach(ctx context.Context, binary string) error {
	path := filepath.Join(c.Data, "log", "up.log")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	log, err := os.Create(path)
	if err != nil {
		return err
	}
	defer log.Close()
	args := append(c.shared(), "--data", c.Data, "--nodes", strconv.Itoa(c.Nodes), "--lb", c.LB, "--debug", c.Debug,
		"--http-port", strconv.Itoa(c.HTTPPort), "--resp-port", strconv.Itoa(c.RESPPort), "--peer-port", strconv.Itoa(c.PeerPort))
	cmd := exec.Command(binary, append([]string{"up"}, args...)...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = supervisor.Detached()
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	return c.greetReady(ctx, cmd.Process.Pid, func() error {
		select {
		case <-ended:
			said, _ := os.ReadFile(path)
			return fmt.Errorf("the cluster did not start:\n%s", said)
		default:
			return nil
		}
	})
}

// greetReady waits until all is ready under the supervisor pid, or under whichever runs there
// if pid is 0, and says where. It gives up when ended returns an error.
func (c *upCmd) greetReady(ctx context.Context, pid int, ended func() error) error {
	limit, told := time.After(startPatience), make(map[string]string)
	for {
		status, err := supervisor.ReadStatus(c.Data)
		if err == nil && (status.PID == pid || pid == 0) {
			if status.Ready() {
				return c.greet(status)
			}
			for name, trouble := range status.Troubles() {
				if told[name] != trouble {
					fmt.Fprintf(os.Stderr, "%s: %s\n", name, trouble)
					told[name] = trouble
				}
			}
			if p := status.GivenUp(); p != nil {
				return fmt.Errorf("%s does not run, and %s says why; the others go on in the background, quipu down --data %s stops them", p.Name, p.Log, c.Data)
			}
		}
		if err := ended(); err != nil {
			return err
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-limit:
			if err == nil {
				status.Write(os.Stdout)
			}
			return fmt.Errorf("not all is ready after %v; it goes on in the background, see %s", startPatience, filepath.Join(c.Data, "log"))
		case <-ctx.Done():
			return fmt.Errorf("%w; it goes on in the background, quipu down --data %s stops it", ctx.Err(), c.Data)
		}
	}
}

func (c *upCmd) greet(s *supervisor.Status) error {
	if err := s.Write(os.Stdout); err != nil {
		return err
	}
	_, respPort, _ := net.SplitHostPort(s.RESP)
	fmt.Printf(`
  HTTP           http://%s
  Redis protocol %s
  data and logs  %s
try
  curl -X POST http://%s/v1/tenants/default/counters/hits/add -d '{"delta":5}'
  redis-cli -p %s incr hits
`, s.HTTP, s.RESP, c.Data, s.HTTP, respPort)
	// One that is about to be restarted has no process, and kill -9 0 would end the shell.
	if i := slices.IndexFunc(s.Nodes, func(n *supervisor.ProgramStatus) bool { return n.PID != 0 }); i >= 0 {
		fmt.Printf("  kill -9 %d   # node %s: it comes back with all that it has counted\n", s.Nodes[i].PID, s.Nodes[i].Name)
	}
	return nil
}

type downCmd struct {
	Data string `help:"Folder of the cluster." env:"QUIPU_DATA" default:"./data" placeholder:"DIR"`
}

// stopPatience is longer than a supervisor takes in the worst case.
const stopPatience = 2 * time.Minute

// Run returns when all has ended. Nothing to stop is no failure, but what it can't stop is.
func (c *downCmd) Run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stopPatience)
	defer cancel()
	err := supervisor.Stop(ctx, c.Data)
	switch {
	case errors.Is(err, supervisor.ErrNotRunning), errors.Is(err, supervisor.ErrNoCluster):
		if err := c.inUse(); err != nil {
			return fmt.Errorf("quipu up does not run there, but something else does: %w", err)
		}
		fmt.Println("not running")
	case err != nil:
		return err
	default:
		fmt.Printf("stopped; the data stays in %s\n", c.Data)
	}
	return nil
}

// inUse returns an error that names the process if one uses the folder or that of a node
// in it.
func (c *downCmd) inUse() error {
	nodes, _ := filepath.Glob(filepath.Join(c.Data, "n*"))
	for _, path := range append(nodes, c.Data) {
		dir, err := datadir.Open(path, datadir.Options{ReadOnly: true})
		if errors.Is(err, datadir.ErrInUse) {
			return err
		}
		if err == nil {
			dir.Close()
		}
	}
	return nil
}
