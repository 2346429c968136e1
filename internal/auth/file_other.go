//go:build !unix

package auth

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
)

func lockFile(path string) (*os.File, error) {
	return nil, fmt.Errorf("lock %s: %w", path, errors.ErrUnsupported)
}

func copyOwner(*os.File, fs.FileInfo) error { return nil }
