package limit

import (
	"syscall"
	"testing"
)

func TestOpenConnections(t *testing.T) {
	var original syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &original); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &original)
	lowered := original
	lowered.Cur = 300
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &lowered); err != nil {
		t.Fatal(err)
	}
	if n := OpenConnections(); n != 100 {
		t.Errorf("with a limit of 300 open files: got %d connections, want 100", n)
	}
}
