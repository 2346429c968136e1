package measure

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// Service is a third-party server cluster started by a script in scripts/.
type Service struct {
	// Endpoints are the members' addresses for clients.
	Endpoints []string

	script, dir string
	pids        []int
}

// StartService runs scripts/NAME.sh to start a cluster under dir, adding env to its environment.
func StartService(ctx context.Context, scripts, name, dir string, members int, env ...string) (*Service, error) {
	s := &Service{script: filepath.Join(scripts, name+".sh"), dir: filepath.Join(dir, name)}
	cmd := exec.CommandContext(ctx, s.script, "start", s.dir, strconv.Itoa(members))
	cmd.Env = append(os.Environ(), env...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		s.Stop()
		return nil, fmt.Errorf("%s: %w", s.script, err)
	}
	s.Endpoints = strings.Split(strings.TrimSpace(string(out)), ",")
	for n := range members {
		text, err := os.ReadFile(filepath.Join(s.dir, strconv.Itoa(n+1), "pid"))
		if err != nil {
			s.Stop()
			return nil, err
		}
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		s.pids = append(s.pids, pid)
	}
	return s, nil
}

// CPUSeconds returns the total CPU time used by the members.
func (s *Service) CPUSeconds() float64 {
	sum := 0.0
	for _, pid := range s.pids {
		sum += CPUSeconds(pid)
	}
	return sum
}

// Stop stops all members.
func (s *Service) Stop() {
	if out, err := exec.Command(s.script, "stop", s.dir).CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "%s stop: %v: %s\n", s.script, err, out)
	}
}

// StartCassandraStore starts one Cassandra server with durable commits under dir, and initializes a table store in it.
// It returns the flags that select the store, which begin with "--store", "cassandra".
func StartCassandraStore(ctx context.Context, binary, scripts, dir string) (db *Service, flags []string, err error) {
	const heap = "_JAVA_OPTIONS=-Xms2g -Xmx2g" // the script's default is sized for tests
	if db, err = StartService(ctx, scripts, "cassandra", dir, 1, "SYNC=batch", "PAXOS=v2", heap); err != nil {
		return nil, nil, err
	}
	flags = []string{"--store", "cassandra", "--cassandra-hosts", db.Endpoints[0]}
	args := append([]string{"store", "init", "--cassandra-replication", "1"}, flags...)
	if out, err := exec.CommandContext(ctx, binary, args...).CombinedOutput(); err != nil {
		db.Stop()
		return nil, nil, fmt.Errorf("quipu store init: %w: %s", err, out)
	}
	return db, flags, nil
}
