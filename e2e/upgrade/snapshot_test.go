//go:build integration

package upgrade

import (
	"encoding/binary"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/ledger/kv"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/naming"
)

// A snapshot holds the names, items and fields in a backup, except those of the nodes' own tenant.
type snapshot map[snapshotKey]snapshotValue

type snapshotKey struct {
	Shard                int
	Tenant, Name, Member string
}

type snapshotValue struct {
	Data             string // without the other fields and the ID of a set
	Revision, Expiry uint64
}

func readSnapshot(t *testing.T, backup string) snapshot {
	file, err := os.Open(backup)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	r, err := backupfile.NewReader(t.Context(), file)
	if err != nil {
		t.Fatal(err)
	}
	s := make(snapshot)
	err = r.EachShard(func(shard int, tables backupfile.Tables) error {
		disk := vfs.NewMem()
		if err := disk.MkdirAll("state", 0o700); err != nil {
			return err
		}
		if err := tables.Unpack(t.Context(), "state", disk); err != nil {
			return err
		}
		return pebblekv.View("state", disk, func(storage *pebblekv.Storage) error { return s.addShard(shard, storage) })
	})
	if err != nil || len(s) == 0 {
		t.Fatalf("read %d keys from %s (error: %v)", len(s), backup, err)
	}
	return s
}

// addShard decodes the keys that package kv describes, and the values of internal/ledger/keys.go.
func (s snapshot) addShard(shard int, storage *pebblekv.Storage) error {
	const keyspaceEnd, setEnd = 1 + 8, 1 + 8 + 8
	tenants := make(map[uint64]string)      // by keyspace
	sets := make(map[[2]uint64]snapshotKey) // by keyspace and set ID
	addTenant := func(key, value []byte) error {
		if numbers, _ := cutUvarints(value, 2); key[1] != '_' {
			tenants[numbers[1]] = string(key[1:])
		}
		return nil
	}
	addName := func(key, value []byte) error {
		if tenant, ok := tenants[kv.KeyspaceOf(key)]; ok {
			k := snapshotKey{Shard: shard, Tenant: tenant, Name: string(key[keyspaceEnd:])}
			n, rest := cutUvarints(value, 5) // the type, value, revision, expiry and set ID
			s[k] = snapshotValue{Data: f("%x %x", n[:2], rest), Revision: n[2], Expiry: n[3]}
			sets[[2]uint64{kv.KeyspaceOf(key), n[4]}] = k
		}
		return nil
	}
	addItem := func(key, value []byte) error {
		if k, ok := sets[[2]uint64{kv.KeyspaceOf(key), binary.BigEndian.Uint64(key[keyspaceEnd:])}]; ok {
			k.Member = string(key[setEnd:])
			s[k] = snapshotValue{Data: f("%x", value)}
		}
		return nil
	}
	if err := storage.Scan(kv.Family(kv.PrefixTenant), addTenant); err != nil {
		return err
	}
	if err := storage.Scan(kv.Family(kv.PrefixName), addName); err != nil {
		return err
	}
	return storage.Scan(kv.Family(kv.PrefixItem), addItem)
}

func cutUvarints(data []byte, count int) (numbers []uint64, rest []byte) {
	for range count {
		number, size := binary.Uvarint(data)
		numbers, data = append(numbers, number), data[size:]
	}
	return numbers, data
}

// withoutClock omits what depends on the time of a request, or on the node's own writes. The dumps compare that.
func (s snapshot) withoutClock() snapshot {
	timed := []string{naming.HiddenPrefix + "o/", naming.HiddenPrefix + "q/", naming.CalendarHash}
	result := make(snapshot)
	for key, value := range s {
		if !slices.ContainsFunc(timed, func(prefix string) bool { return strings.HasPrefix(key.Name, prefix) }) {
			result[key] = snapshotValue{Data: value.Data}
		}
	}
	return result
}

// withoutNewFields omits the fields that version 4 adds to a calendar, and the calendar's size and revision. Once the
// upgrade is finished, a tenant's first write adds them, even if that write is a retry.
func (s snapshot) withoutNewFields() snapshot {
	result := maps.Clone(s)
	maps.DeleteFunc(result, func(key snapshotKey, _ snapshotValue) bool {
		return key.Name == naming.CalendarHash &&
			(key.Member == "" || key.Member == "traffic" || strings.HasPrefix(key.Member, "offsets/"))
	})
	return result
}

func compareSnapshots(t *testing.T, problem string, got, want snapshot) {
	t.Helper()
	all := maps.Clone(want)
	maps.Copy(all, got)
	var differences []string
	for key := range all {
		if got[key] != want[key] || hasKey(got, key) != hasKey(want, key) {
			differences = append(differences, f("shard %d, tenant %.40q, name %.100q, member %.40q: got %+v, want %+v",
				key.Shard, key.Tenant, key.Name, key.Member, got[key], want[key]))
		}
	}
	if slices.Sort(differences); len(differences) > 0 {
		t.Errorf("%s in %d of %d keys:\n%s",
			problem, len(differences), len(all), strings.Join(differences[:min(len(differences), 10)], "\n"))
	}
}

func hasKey(s snapshot, key snapshotKey) bool {
	_, ok := s[key]
	return ok
}
