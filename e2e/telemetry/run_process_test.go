//go:build integration

package telemetry

import (
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// processTree is a process and its descendants, which may outlive it.
type processTree struct {
	t      *testing.T
	root   *os.Process
	output e2e.OutputBuffer

	rootExited chan struct{}
	state      *os.ProcessState // valid once rootExited is closed
	allExited  chan struct{}
}

// startProcessTree starts a command in a new process group, which is killed when the test ends.
func startProcessTree(t *testing.T, args, env []string) *processTree {
	t.Helper()
	// Every descendant inherits this pipe, so it ends when the last of them has exited.
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), env...), writer, writer
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p := &processTree{t: t, root: cmd.Process, rootExited: make(chan struct{}), allExited: make(chan struct{})}
	go func() {
		cmd.Wait()
		p.state = cmd.ProcessState
		close(p.rootExited)
	}()
	go func() {
		io.Copy(&p.output, reader)
		reader.Close()
		<-p.rootExited
		close(p.allExited)
	}()
	t.Cleanup(func() {
		running := !isClosed(p.allExited)
		if p.killAll(); running && t.Failed() {
			t.Logf("output of %s:\n%s", cmd, p.output.String())
		}
	})
	return p
}

func isClosed(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// killMember kills one process. It reports false if the tree has no process with that ID.
func (p *processTree) killMember(pid int) bool {
	process, err := os.FindProcess(pid) // keeps referring to this process, even if its ID is reused
	if err != nil {
		return false
	}
	defer process.Release()
	group, err := syscall.Getpgid(pid)
	return err == nil && group == p.root.Pid && process.Kill() == nil
}

func (p *processTree) killAll() {
	if !isClosed(p.allExited) {
		syscall.Kill(-p.root.Pid, syscall.SIGKILL)
	}
	p.waitForAll()
}

// waitForRoot waits until the first process has exited, and returns its exit code.
func (p *processTree) waitForRoot() int {
	p.t.Helper()
	e2e.WaitUntil(p.t, "the process to exit", func() bool { return isClosed(p.rootExited) })
	return p.state.ExitCode()
}

func (p *processTree) waitForAll() {
	p.t.Helper()
	e2e.WaitUntil(p.t, "all processes to exit", func() bool { return isClosed(p.allExited) })
}
