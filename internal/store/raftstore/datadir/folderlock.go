package datadir

import (
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Lock takes the lock of a folder that is no node's but holds those of several,
// until it is closed or the process ends. It is the lock that Open takes: no node
// makes itself a home in such a folder.
func Lock(path string) (io.Closer, error) {
	return lockFolder(vfs.Default, filepath.Join(path, lockFile), true, false)
}
