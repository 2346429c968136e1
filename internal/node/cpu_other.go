//go:build !unix

package node

// cpuMicroseconds returns 0, because CPU time is not available on this platform.
func cpuMicroseconds() uint64 { return 0 }
