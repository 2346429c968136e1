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
