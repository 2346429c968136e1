package node

import "syscall"

// cpuMicroseconds returns the user and system CPU time that this process has used.
func cpuMicroseconds() uint64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return uint64(u.Utime.Sec+u.Stime.Sec)*1_000_000 + uint64(u.Utime.Usec+u.Stime.Usec)
}
