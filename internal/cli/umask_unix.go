//go:build unix

package cli

import "syscall"

// makeNewFilesPrivate gives every file and directory that the process creates the mode 0600 or 0700.
// Unlike a mode at each call site, the umask also covers Pebble and child processes.
func makeNewFilesPrivate() { syscall.Umask(0o077) }
