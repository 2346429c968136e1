//go:build !unix

package supervisor

import "syscall"

func childProcAttr() *syscall.SysProcAttr { return nil }

// setTimerSlack is a no-op on this platform.
func setTimerSlack() {}

// stateOrphaned is the state of a process whose supervisor was killed.
const stateOrphaned = StateUnknown

// DetachedProcAttr returns the attributes for a process that must outlive its terminal.
func DetachedProcAttr() *syscall.SysProcAttr { return nil }

// ExitWithDebugger is a no-op on this platform.
func ExitWithDebugger() {}
