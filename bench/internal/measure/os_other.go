//go:build !linux

package measure

import "os"

// RelaxTimers does nothing, because timer slack is specific to Linux.
func RelaxTimers() (restore func()) { return func() {} }

func syncData(f *os.File) error { return f.Sync() }
