package ledger

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
)

// Report summarizes the state that Verify read.
type Report struct {
	Index      uint64         `json:"index"`
	LogTime    int64          `json:"logTime"`
	LastNumber uint64         `json:"lastNumber"`
	Names      int64          `json:"names"`
	Items      int64          `json:"items"`
	RequestIDs int64          `json:"requestIds"`
	Tenants    []TenantReport `json:"tenants"`
}

// TenantReport summarizes one tenant in a Report.
type TenantReport struct {
	Name     string `json:"name"`
	Counters int64  `json:"counters"`
	Sets     int64  `json:"sets"`
	// Sum is the sum of the counter values. It wraps on overflow.
	Sum   int64 `json:"sum"`
	Items int64 `json:"items"`
}

// Verify checks the state in dir, which must not be open. It verifies the block checksums, each
// tenant's name count, each set's item count, and that every expiring name is in the expiry index. The
// returned error joins the problems found.
func Verify(dir string, fs vfs.FS) (r Report, err error) {
	defer recoverPebblePanic(&err) // Pebble reports missing files through OnFatal, which panics
	s, m, err := openReadOnly(context.Background(), dir, fs)
	if err != nil {
		_, err = ClassifyCorruption(err)
		return Report{}, err
	}
	defer s.db.Close()
	if err := s.db.CheckLevels(nil); err != nil {
		_, err = ClassifyCorruption(err)
		return Report{}, err
	}
	v := verifier{db: s.db, meta: m, report: Report{Index: m.index, LogTime: m.time, LastNumber: m.opNumber}}
	if err := v.run(); err != nil {
		_, err = ClassifyCorruption(err)
		v.errs = append(v.errs, err)
	}
	return v.report, errors.Join(v.errs...)
}

// openReadOnly opens the state in dir and reads its metadata. The caller must defer recoverPebblePanic, and must
// close the database.
func openReadOnly(ctx context.Context, dir string, fs vfs.FS) (*pebbleStorage, *meta, error) {
	s := &pebbleStorage{opts: DiskOptions{FS: fs, Dir: dir, PebbleCacheBytes: 8 << 20}}
	s.opts.setDefaults()
	po := pebbleOptions(&s.opts)
	po.ReadOnly = true
	var err error
	if s.db, err = pebble.Open(dir, po); err != nil {
		return nil, nil, err
	}
	m, _, err := loadMeta(ctx, s)
	if err != nil {
		s.db.Close()
		return nil, nil, fmt.Errorf("read %s: %w", dir, err)
	}
	return s, &m, nil
}

// ClassifyCorruption reports whether err indicates a corrupt, truncated or missing state file. It also
// returns err, shortened to one line if Pebble identified the corrupt file.
func ClassifyCorruption(err error) (bool, error) {
	if i := pebble.ExtractDataCorruptionInfo(err); i != nil {
		return true, fmt.Errorf("%s: %w", i.Path, i.Details)
	}
	return pebble.IsCorruptionError(err) || errors.Is(err, errIncomplete), err
}

type verifier struct {
	db     *pebble.DB
	meta   *meta
	report Report
	errs   []error
}

func (v *verifier) errorf(format string, args ...any) {
	const maxErrors = 100
	if len(v.errs) < maxErrors {
		v.errs = append(v.errs, fmt.Errorf(format, args...))
	}
}

func (v *verifier) scan(lower, upper []byte, fn func(key, value []byte) error) error {
	return scan(v.db, KeyRange{lower, upper}, fn)
}

func (v *verifier) run() error {
	err := v.scan([]byte{PrefixTenant}, []byte{PrefixTenant + 1}, func(key, value []byte) error {
		t, err := decodeTenantValue(value)
		if err != nil {
			return fmt.Errorf("tenant %q: %w", key[1:], err)
		}
		return v.checkTenant(string(key[1:]), t)
	})
	for _, prefix := range []byte{PrefixUUID, PrefixOpaque} {
		if err == nil {
			err = v.scan([]byte{prefix}, []byte{prefix + 1}, func(key, value []byte) error {
				v.report.RequestIDs++
				_, err := decodeIDValue(value, 0)
				return err
			})
		}
	}
	return err
}

func (v *verifier) checkTenant(tenantName string, t tenantState) error {
	if !quipu.IsReserved(tenantName) && t.keyspace < v.meta.firstLiveKeyspace {
		return nil // dropped by dropAll
	}
	r := TenantReport{Name: tenantName}
	names := int64(0)
	err := v.scan(numberKey(PrefixName, t.keyspace), numberKeyEnd(PrefixName, t.keyspace), func(key, value []byte) error {
		name := key[nameKeyOffset:]
		s, err := decodeNameValue(value)
		if err != nil {
			return fmt.Errorf("name %q of tenant %q: %w", name, tenantName, err)
		}
		names++
		if s.kind == quipu.KindItems {
			r.Sets++
			n, err := v.countItems(t.keyspace, s.set)
			if err != nil {
				return err
			}
			if n != s.value {
				v.errorf("set %q of tenant %q has %d items, but its stored count is %d", name, tenantName, n, s.value)
			}
			r.Items += n
		} else {
			r.Counters++
			r.Sum += s.value
		}
		if s.expireAt != 0 {
			_, closer, err := v.db.Get(appendExpiryKey(nil, s.expireAt, t.keyspace, string(name)))
			if err != nil {
				v.errorf("name %q of tenant %q expires at %d, but is not in the expiry index: %w", name, tenantName, s.expireAt, err)
			} else {
				closer.Close()
			}
		}
		return nil
	})
	if names != t.nameCount {
		v.errorf("tenant %q has %d names, but its stored count is %d", tenantName, names, t.nameCount)
	}
	v.report.Names += names
	v.report.Items += r.Items
	if names > 0 {
		v.report.Tenants = append(v.report.Tenants, r)
	}
	return err
}

func (v *verifier) countItems(keyspace, set uint64) (n int64, err error) {
	upper := binary.BigEndian.AppendUint64(numberKey(PrefixItem, keyspace), set+1)
	err = v.scan(appendItemKey(nil, keyspace, set, ""), upper, func([]byte, []byte) error {
		n++
		return nil
	})
	return n, err
}
