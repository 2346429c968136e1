package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// dropPageCache empties the Linux page cache and reports whether it succeeded. It requires root.
func dropPageCache() bool {
	unix.Sync()
	const pagesAndInodes = "3"
	return os.WriteFile("/proc/sys/vm/drop_caches", []byte(pagesAndInodes), 0) == nil
}
