//go:build !(darwin || dragonfly || freebsd || linux || netbsd)

package persist

import (
	"errors"
	"os"
)

// These systems lack flock or a coherent mmap, so all series stay in memory.

func lock(*os.File) error                { return errors.ErrUnsupported }
func lockShared(*os.File) error          { return errors.ErrUnsupported }
func unlock(*os.File)                    {}
func mmap(*os.File, int) ([]byte, error) { return nil, errors.ErrUnsupported }
func munmap([]byte)                      {}
