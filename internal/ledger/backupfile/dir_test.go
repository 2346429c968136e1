package backupfile

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	ours, theirs = strings.Repeat("a", 32), strings.Repeat("b", 32)
	today        = time.Date(2027, 1, 31, 2, 0, 0, 0, time.UTC)
)

// create creates an empty file that was last written at the given time, and returns its name.
func create(t *testing.T, d Dir, name string, at time.Time) string {
	t.Helper()
	path := filepath.Join(string(d), name)
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Chtimes(path, at, at)); err != nil {
		t.Fatal(err)
	}
	return name
}

func createBackup(t *testing.T, d Dir, cluster string, day int) string {
	t.Helper()
	e, err := d.Entry(cluster, today.AddDate(0, 0, day))
	if err != nil {
		t.Fatal(err)
	}
	return create(t, d, filepath.Base(e.Path), e.Time)
}

func checkFiles(t *testing.T, d Dir, want []string) {
	t.Helper()
	files, err := os.ReadDir(string(d))
	var got []string
	for _, f := range files {
		got = append(got, f.Name())
	}
	if slices.Sort(want); err != nil || !slices.Equal(got, want) {
		t.Errorf("got files %q and error %v, want %q", got, err, want)
	}
}

func TestPrune(t *testing.T) {
	for keep := 1; keep <= 5; keep++ {
		d := Dir(t.TempDir())
		want := []string{
			createBackup(t, d, theirs, -100), createBackup(t, d, ours, 1), createBackup(t, d, ours, 365),
			create(t, d, "quipu.tar", today), create(t, d, "quipu-20200101T000000Z-"+ours+".tar.gz", today),
		}
		for age := range 4 {
			if name := createBackup(t, d, ours, -age); age < keep {
				want = append(want, name)
			}
		}
		newest, _ := d.Entry(ours, today)
		if removed, err := d.Prune(t.Context(), newest, keep); err != nil || len(removed) != max(4-keep, 0) {
			t.Errorf("keep %d of 4: removed %v, error %v", keep, removed, err)
		}
		checkFiles(t, d, want)
	}
}

func TestPruneKeepsBackupWithoutID(t *testing.T) {
	d := Dir(t.TempDir())
	var names []string
	for day, id := range []string{"old", "", "kept", "newest"} {
		var header bytes.Buffer
		_, err := NewWriter(&header, Info{ID: id})
		names = append(names, createBackup(t, d, ours, day-3))
		if err := errors.Join(err, os.WriteFile(filepath.Join(string(d), names[day]), header.Bytes(), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	newest, _ := d.Entry(ours, today)
	if _, err := d.Prune(t.Context(), newest, 2); err != nil {
		t.Error(err)
	}
	checkFiles(t, d, names[1:])
}

func TestRemoveAbandoned(t *testing.T) {
	d := Dir(t.TempDir())
	want := []string{createBackup(t, d, ours, -100), create(t, d, tempPrefix+"1", today.Add(-time.Hour))}
	create(t, d, tempPrefix+"2", today.AddDate(0, 0, -2))
	if err := d.RemoveAbandoned(today); err != nil {
		t.Error(err)
	}
	checkFiles(t, d, want)
}

// TestEntryRejectsPath checks that a server cannot choose where its backup is written.
func TestEntryRejectsPath(t *testing.T) {
	if e, err := Dir("backups").Entry("/../../"+ours, today); !errors.Is(err, ErrInvalid) {
		t.Errorf("got %v and error %v, want ErrInvalid", e, err)
	}
}

func TestSuccessor(t *testing.T) {
	// Each letter stands for one backup of a cluster, oldest first.
	for sequence, want := range map[string]string{
		"": "", "aa": "", "bb": "", "ba": "", "aabb": "b", "abab": "", "bab": "", "babc": "c",
	} {
		dir := Dir(t.TempDir())
		for i, cluster := range sequence {
			e, _ := dir.Entry(strings.Repeat(string(cluster), 32), time.Unix(int64(i), 0))
			if err := os.WriteFile(e.Path, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := dir.Successor(strings.Repeat("a", 32)); err != nil || got.Cluster != strings.Repeat(want, 32) {
			t.Errorf("backups %q: got successor %q and error %v, want %q", sequence, got.Cluster, err, want)
		}
	}
}
