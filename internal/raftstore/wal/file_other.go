//go:build !linux

package wal

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

var disk FS = &diskFS{vfs.Default}

type diskFS struct{ vfs.FS }

// DiskFS returns the operating system's file system. A durable write is a write followed by a sync.
func DiskFS() FS { return disk }

func openDiskFile(name string) (File, error) { return VFS(vfs.Default).OpenDurable(name) }

func setDirect(uintptr, bool) error { return errors.ErrUnsupported }

// DropCache does nothing on this operating system. On Linux it evicts a file from the page cache.
func DropCache(vfs.File) {}
