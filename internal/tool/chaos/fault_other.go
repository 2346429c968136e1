//go:build !unix

package chaos

import "os"

// faultSchedule omits the faults that need Unix signals.
var faultSchedule = []faultStep{
	{fault: faultKill, onLeader: true},
	{fault: faultPartition},
	{fault: faultKill},
	{fault: faultPartition, onLeader: true},
}

// resume does nothing, because processes are never frozen on this platform.
func resume(*os.Process) {}
