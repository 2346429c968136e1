//go:build unix

package chaos

import "syscall"

// resume ends what SIGSTOP began.
const resume = syscall.SIGCONT

var harms = []harm{
	{true, "killed", "is killed with kill -9", syscall.SIGKILL},
	{false, "hung", "hangs: SIGSTOP", syscall.SIGSTOP},
	{true, "cut off", "is cut off from the others, clients still reach it", nil},
	{false, "stopped", "is stopped in order: SIGTERM", syscall.SIGTERM},
	{false, "killed", "is killed with kill -9", syscall.SIGKILL},
	{true, "hung", "hangs: SIGSTOP", syscall.SIGSTOP},
	{true, "stopped", "is stopped in order: SIGTERM", syscall.SIGTERM},
	{false, "cut off", "is cut off from the others, clients still reach it", nil},
}
