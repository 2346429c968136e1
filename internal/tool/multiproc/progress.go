//go:build linux

package multiproc

// The progress file and the files of positions have two lines: a JSON value, and its CRC-32C in hexadecimal. Anything
// after them is left over from an earlier use of the file. Later releases read these files.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/internal/store"
)

const progressVersion = 1

// progress is the durable state of a workspace.
type progress struct {
	Version int
	// Dir identifies the state directory. In a copy of it, the links are separate files, and the original may still
	// export the same streams.
	Dir fileID
	// Boot is the boot in which all files were last read; see stream.BootID.
	Boot string
	// Polled is when the files were last read. Owned is when a wrapper or a sidecar last had the workspace.
	Polled, Owned time.Time
	// Accounts ends with the account to which the files add. A sidecar keeps earlier ones until Quipu has their counts.
	Accounts []*account
	// LastFile is the highest number of a link that the progress covers. Nothing was read of a file with a higher one.
	LastFile int
	// Positions holds the value up to which each entry of a file is in the sums, by the file's number. Any other file
	// up to LastFile has a file of positions.
	Positions map[int][]float64
}

var (
	errDamaged = errors.New("it is damaged")
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func checksumLine(text []byte) []byte {
	return fmt.Appendf(nil, "%08x\n", crc32.Checksum(text, castagnoli))
}

// readJSON returns the verified JSON in a file.
func readJSON(path string) ([]byte, error) {
	f, err := openFile(path, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var data bytes.Buffer
	if _, err := data.ReadFrom(f); err != nil {
		return nil, err
	}
	text, rest, _ := bytes.Cut(data.Bytes(), []byte("\n"))
	if !bytes.HasPrefix(rest, checksumLine(text)) {
		return nil, fmt.Errorf("%s: %w", path, errDamaged)
	}
	return text, nil
}

// writeJSON overwrites a file in place, so that it needs no further space, and syncs it. It returns the size.
func writeJSON(path string, v any) (int, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return 0, err
	}
	f, err := openFile(path, os.O_WRONLY|os.O_CREATE)
	if err != nil {
		return 0, err
	}
	n, err := f.Write(append(append(text, '\n'), checksumLine(text)...))
	return n, errors.Join(err, f.Sync(), f.Close())
}

// readProgress returns an error that matches store.ErrIncompatible for the file of a later release.
func readProgress(path string) (*progress, error) {
	text, err := readJSON(path)
	if err != nil {
		return nil, err
	}
	p := new(progress)
	err = json.Unmarshal(text, p) // sets the version even if another field has changed its type
	if p.Version != 0 {
		if err := store.CheckFormat(path, p.Version, progressVersion); err != nil {
			return nil, err
		}
	}
	if err != nil || p.Version == 0 || !p.isValid() {
		return nil, fmt.Errorf("%s: %w", path, errDamaged)
	}
	return p, nil
}

func (p *progress) isValid() bool {
	for _, a := range p.Accounts {
		if a == nil || !a.isValid() {
			return false
		}
	}
	return len(p.Accounts) > 0
}

// write replaces the file at path atomically. dir is its directory.
//
// Exports wait for this, so it should work on a full disk too. It therefore alternates between two files, and reserves
// room for them to grow.
func (p *progress) write(dir *os.File, path string) error {
	next := path + ".next"
	size, err := writeJSON(next, p)
	if err != nil {
		return err
	}
	if exchange(next, path) != nil { // the first time, or on a file system that cannot
		if err := os.Rename(next, path); err != nil {
			return err
		}
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	if f, err := openFile(next, os.O_WRONLY|os.O_CREATE); err == nil {
		_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, 2*int64(size)+64<<10) // only a precaution
		f.Close()
	}
	return nil
}

func readPositions(path string) ([]float64, error) {
	text, err := readJSON(path)
	if err != nil {
		return nil, err
	}
	var positions []float64
	if json.Unmarshal(text, &positions) != nil {
		return nil, fmt.Errorf("%s: %w", path, errDamaged)
	}
	return positions, nil
}
