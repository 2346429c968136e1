package cli

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/ledger/backupfile"
)

// withRandomID returns a copy of a backup whose ID is unknown to the cluster. Its checksum is wrong.
func withRandomID(archive []byte, info backupfile.Info, cluster string) []byte {
	return bytes.Replace(archive, []byte(info.ID), []byte(cluster+"-"+rand.Text()), 1)
}

func fixChecksum(archive []byte) []byte {
	const trailerBytes = 3 * 512
	end := len(archive) - trailerBytes
	sum := sha256.Sum256(archive[:end])
	hex.Encode(archive[end:], sum[:])
	return archive
}

// TestBackupChecksDirectory adds one file to a directory of good backups. A valid backup with an
// unknown ID stands for one that was taken before a rollback.
func TestBackupChecksDirectory(t *testing.T) {
	archive := httpGet(t, "http://"+startNode(t)+"/v1/backup")
	info, err := backupfile.Copy(t.Context(), io.Discard, bytes.NewReader(archive))
	if err != nil {
		t.Fatal(err)
	}
	damaged, lost := withRandomID(archive, info, info.Cluster), fixChecksum(withRandomID(archive, info, info.Cluster))
	const loss = "its data is from before the backup "
	for _, c := range []struct {
		name          string
		file          []byte
		age           time.Duration
		otherClusters int
		wantError     string // is followed by the file's path
	}{
		{name: "latest", file: lost, age: time.Hour, wantError: loss},
		{name: "dated too early", file: lost, age: 1000 * time.Hour, wantError: loss},
		{name: "dated in the future", file: lost, age: -time.Hour, wantError: loss},
		{name: "many clusters", file: lost, age: time.Hour, otherClusters: 300, wantError: loss},
		{
			name: "next release", file: fixChecksum(bytes.Replace(lost, []byte(`"format": 3`), []byte(`"format": 4`), 1)),
			age: time.Hour, wantError: loss,
		},
		{name: "damaged ID", file: damaged, age: time.Hour, wantError: "no record of the damaged backup "},
		{name: "damaged header", file: archive[:100], age: time.Hour},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir, _ := olderBackups(t, archive)
			write := func(cluster string, age time.Duration, data []byte) string {
				e, _ := backupfile.Dir(dir).Entry(cluster, time.Now().Add(-age))
				if err := os.WriteFile(e.Path, data, 0o600); err != nil {
					t.Fatal(err)
				}
				return e.Path
			}
			path := write(info.Cluster, c.age, c.file)
			for i := range c.otherClusters {
				other := fmt.Sprintf("%032x", i)
				write(other, 2*time.Hour, withRandomID(archive, info, other))
			}
			if c.wantError == "" {
				expectExit(t, "backup --dir "+dir, 0, "cannot check the cluster against "+path)
				return
			}
			want, _ := filepath.Glob(dir + "/*")
			expectExit(t, "backup --keep 1 --dir "+dir, exitFailure, c.wantError+path)
			if got, _ := filepath.Glob(dir + "/*"); !slices.Equal(got, want) {
				t.Errorf("got files %q, want %q", got, want)
			}
		})
	}
}

// TestRollbackNamesNewestData dates the older of two lost backups in the future. The error must name the other one.
func TestRollbackNamesNewestData(t *testing.T) {
	addr, dir := startNode(t), t.TempDir()
	var newest backupfile.Entry
	for _, offset := range []time.Duration{time.Hour, -time.Hour} {
		time.Sleep(2 * time.Millisecond) // log time has a resolution of a millisecond
		archive := httpGet(t, "http://"+addr+"/v1/backup")
		info, err := backupfile.Copy(t.Context(), io.Discard, bytes.NewReader(archive))
		if err != nil {
			t.Fatal(err)
		}
		newest, _ = backupfile.Dir(dir).Entry(info.Cluster, time.Now().Add(offset))
		if err := os.WriteFile(newest.Path, fixChecksum(withRandomID(archive, info, info.Cluster)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	expectExit(t, "backup --dir "+dir, exitFailure, "its data is from before the backup "+newest.Path)
}
