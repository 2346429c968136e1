package measure

import (
	"io"
	"os"
	"path/filepath"
	"time"
)

// DiskWrites measures sequential 4 KiB writes to a preallocated file in dir, each followed by a sync.
// Their latency is the lower bound for a durable commit.
func DiskWrites(dir string, duration time.Duration) (*Latencies, error) {
	f, err := os.OpenFile(filepath.Join(dir, "sync-probe"), os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, err
	}
	defer os.Remove(f.Name())
	defer f.Close()

	const size = 64 << 20
	if _, err := io.CopyN(f, zeros{}, size); err != nil {
		return nil, err
	}
	if err := f.Sync(); err != nil {
		return nil, err
	}

	var block [4096]byte
	latencies := &Latencies{}
	off := int64(0)
	for end := time.Now().Add(duration); time.Now().Before(end); {
		start := time.Now()
		if _, err := f.WriteAt(block[:], off); err != nil {
			return nil, err
		}
		if err := syncData(f); err != nil {
			return nil, err
		}
		latencies.Add(time.Since(start))
		off = (off + int64(len(block))) % size
	}
	return latencies, nil
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }
