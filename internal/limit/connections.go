package limit

import "syscall"

// OpenConnections returns the maximum number of open connections per API server: [Connections] or a
// third of the process's open file limit, whichever is lower. HTTP and RESP get a third each. That
// leaves a third for the store, which cannot accept writes without free file descriptors.
func OpenConnections() int {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return Connections
	}
	return int(min(Connections, max(1, uint64(files.Cur)/3)))
}
