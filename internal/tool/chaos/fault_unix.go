//go:build unix

package chaos

import (
	"os"
	"syscall"
)

var (
	faultFreeze   = fault{"frozen", "is frozen with SIGSTOP", syscall.SIGSTOP}
	faultShutdown = fault{"stopped", "is shut down with SIGTERM", syscall.SIGTERM}
)

// faultSchedule injects each fault once into the leader and once into a follower.
var faultSchedule = []faultStep{
	{fault: faultKill, onLeader: true},
	{fault: faultFreeze},
	{fault: faultPartition, onLeader: true},
	{fault: faultShutdown},
	{fault: faultKill},
	{fault: faultFreeze, onLeader: true},
	{fault: faultShutdown, onLeader: true},
	{fault: faultPartition},
}

// resume undoes faultFreeze. It has no effect on a process that is running or has exited.
func resume(process *os.Process) { process.Signal(syscall.SIGCONT) }
