//go:build !unix

package auth

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

func lockFile(path string) (io.Closer, error) {
	return nil, fmt.Errorf("lock %s: %w", path, errors.ErrUnsupported)
}

func copyOwner(*os.File, fs.FileInfo) error { return nil }
