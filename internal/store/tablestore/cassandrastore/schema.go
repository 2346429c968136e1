package cassandrastore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// The tables. Docs/decisions/0007-cassandra-schema.md tells the reasons at length.

// createVersion makes the table that says what the others are like. It also holds the
// lock under which they change, so nothing guards its own creation: its id is given, as
// two that create it at once would else make two tables of one name.
const createVersion = `CREATE TABLE IF NOT EXISTS $ks.quipu_schema (
	item text PRIMARY KEY, -- 'tables' or 'lock'
	version int,           -- of the tables
	consistency text,      -- that all nodes use
	holder text            -- of the lock
) WITH id = %s AND comment = 'Quipu: version of the tables beside this one'`

// steps make the tables of version 1, 2 … from those of the version before. Each can be
// repeated. Never change one that was released: add one.
var steps = [][]string{
	{
		// A row is a cell. The write with the highest timestamp wins, so that writes may come
		// twice and in any order. Reads must not go back to what another read has seen grow:
		// read_repair BLOCKING writes what differs to a majority before it answers. Rows are
		// overwritten all the time and read at once with their partition, which levelled
		// compaction keeps in few files.
		//
		// Few rows are ever deleted (those of nodes that have long ended), one tombstone each,
		// forgotten after gc_grace_seconds. If a server that was away for longer brings one back,
		// it is not counted: who ended has a number, and it is noted up to which they were added.
		`CREATE TABLE IF NOT EXISTS $ks.plain (
			key blob,   -- family and id of the partition
			name blob,
			value blob,
			PRIMARY KEY (key, name)
		) WITH read_repair = 'BLOCKING' AND gc_grace_seconds = 864000
			AND compaction = {'class': 'LeveledCompactionStrategy'} AND comment = 'Quipu: cells that are written'`,

		// Cells that change by conditional batches, each on all replicas as a whole or not at
		// all. Read repair would carry over the rows of one read alone and tear a change apart:
		// it is off, and guarded.go does better. The statics are of the partition.
		//
		// A deletion leaves a row without a value for ten days (TTL), then a tombstone for
		// gc_grace_seconds.
		`CREATE TABLE IF NOT EXISTS $ks.guarded (
			key blob,
			name blob,
			value blob,
			deleted boolean,       -- keeps the row of a deleted cell
			change bigint static,  -- the last change
			settled bigint static, -- a change that is known to be on a majority; written plainly
			fence bigint static,   -- what changes expect, so that old ones can be made impossible
			PRIMARY KEY (key, name)
		) WITH read_repair = 'NONE' AND gc_grace_seconds = 864000
			AND compaction = {'class': 'LeveledCompactionStrategy'} AND comment = 'Quipu: cells that change under conditions'`,
	},
	{
		// What all nodes write first, for minutes. Among the cells of plain it would have these
		// compacted again and again, which took as much of the processors as all requests. Nobody
		// asks any more for what was deleted, so a partition that comes back does no harm.
		`CREATE TABLE IF NOT EXISTS $ks.log (
			key blob,
			name blob,
			value blob,
			PRIMARY KEY (key, name)
		) WITH read_repair = 'BLOCKING' AND gc_grace_seconds = 86400
			AND compaction = {'class': 'SizeTieredCompactionStrategy'} AND comment = 'Quipu: logs of nodes'`,
	},
}

var (
	errNoSchema  = &schemaError{"there are no tables of Quipu", "quipu store init makes them"}
	errNewSchema = &schemaError{"the tables were made by a newer version of Quipu", "update this one"}
	errOldSchema = &schemaError{"the tables are of an older version of Quipu", "quipu store init brings them up to date"}
)

// schemaError is why a keyspace's tables can't be used, and what to do.
type schemaError struct{ problem, remedy string }

func (e *schemaError) Error() string { return e.problem + " (" + e.remedy + ")" }

// lockTTL frees the lock of an Init that ended halfway.
const lockTTL = time.Minute

// Init creates the keyspace and its tables, or brings them up to date. It may be run at
// any time and by several at once.
func Init(ctx context.Context, cfg Config) error {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return err
	}
	cfg.Timeout = max(cfg.Timeout, 30*time.Second) // tables take longer than cells
	session, err := cfg.connect(ctx)
	if err != nil {
		return fmt.Errorf("connect to Cassandra at %v: %w", cfg.Hosts, err)
	}
	defer session.Close()
	replication, err := readReplication(ctx, session, cfg.Keyspace)
	exists := err == nil
	if exists {
		warnOfReplication(cfg, replication)
	}
	if verifySchema(ctx, session, cfg) == nil {
		return nil // who may not make tables need not
	}
	if !exists {
		if err := enoughServers(ctx, session, cfg); err != nil {
			return err
		}
	}
	if err := define(ctx, session, createKeyspace(cfg)); err != nil {
		// Who has made the keyspace may let others make tables in it alone.
		if _, missing := readReplication(ctx, session, cfg.Keyspace); missing != nil {
			return fmt.Errorf("create keyspace %s: %w", cfg.Keyspace, err)
		}
	}
	if err := define(ctx, session, fmt.Sprintf(cfg.cql(createVersion), tableID(cfg.Keyspace))); err != nil {
		return fmt.Errorf("create the table of versions: %w", err)
	}
	unlock, err := lock(ctx, session, cfg)
	if err != nil {
		return err
	}
	defer unlock()
	return migrate(ctx, session, cfg)
}

// define runs a statement that may be repeated, and does so if its outcome is unknown.
func define(ctx context.Context, session *gocql.Session, statement string, args ...any) error {
	const attempts = 5
	for i := 1; ; i++ {
		rows := session.Query(statement, args...).IterContext(ctx)
		err := rows.Close()
		if err == nil || i == attempts || sure(err, conditional) || ctx.Err() != nil {
			return err
		}
	}
}

// readReplication returns the options of a keyspace's replication, or gocql.ErrNotFound.
func readReplication(ctx context.Context, session *gocql.Session, keyspace string) (map[string]string, error) {
	var options map[string]string
	err := session.Query("SELECT replication FROM system_schema.keyspaces WHERE keyspace_name = ?", keyspace).ScanContext(ctx, &options)
	return options, err
}

// warnOfReplication tells of a keyspace that is there already and has other replicas than are asked for: nobody changes
// these by the way, since the servers must repair them afterwards.
func warnOfReplication(cfg Config, replication map[string]string) {
	asked, _ := parseReplication(cfg.Replication)
	for option, value := range replication {
		want := asked.in(option)
		if n, err := strconv.Atoi(value); err == nil && n != want {
			cfg.Logger.Warn("the keyspace is there already, and keeps its replicas: ALTER KEYSPACE changes them, and then nodetool repair --full on each server",
				"keyspace", cfg.Keyspace, "where", option, "replicas", n, "asked", want)
		}
	}
}

// enoughServers refuses a keyspace with more replicas than there are servers: it could be made, but
// there would never be a majority to write to.
func enoughServers(ctx context.Context, session *gocql.Session, cfg Config) error {
	ring, err := listServers(ctx, session)
	if err != nil {
		return err
	}
	asked, _ := parseReplication(cfg.Replication)
	for datacenter, servers := range countByDatacenter(ring) {
		if want := asked.in(datacenter); want > servers {
			return fmt.Errorf("datacenter %s has %d of the %d servers that the replicas need: add servers, wait for those that are joining (nodetool status), or for a trial say --cassandra-replication %d",
				datacenter, servers, want, servers)
		}
	}
	return nil
}

func createKeyspace(cfg Config) string {
	replicas, _ := parseReplication(cfg.Replication)
	var parts []string
	for _, datacenter := range slices.Sorted(maps.Keys(replicas)) {
		name := datacenter
		if name == "" {
			name = "replication_factor" // in each datacenter
		}
		parts = append(parts, fmt.Sprintf("'%s': %d", name, replicas[datacenter]))
	}
	return fmt.Sprintf("CREATE KEYSPACE IF NOT EXISTS %s WITH replication = {'class': 'NetworkTopologyStrategy', %s}", cfg.Keyspace, strings.Join(parts, ", "))
}

// tableID is the same for all who create the table of versions in a keyspace.
func tableID(keyspace string) string {
	sum := sha256.Sum256([]byte("quipu_schema " + keyspace))
	id, _ := gocql.UUIDFromBytes(sum[:16])
	return id.String()
}

// lock waits until nobody else changes the tables.
func lock(ctx context.Context, session *gocql.Session, cfg Config) (unlock func(), err error) {
	host, _ := os.Hostname()
	me := fmt.Sprintf("process %d on %s, %x", os.Getpid(), host, newID())
	for {
		row := make(map[string]any)
		applied, err := session.Query(cfg.cql("INSERT INTO $ks.quipu_schema (item, holder) VALUES ('lock', ?) IF NOT EXISTS USING TTL ?"), me, int(lockTTL/time.Second)).MapScanCASContext(ctx, row)
		if applied || err == nil && row["holder"] == me {
			break
		}
		if tooFew := (*gocql.RequestErrUnavailable)(nil); errors.As(err, &tooFew) || err != nil && sure(err, conditional) {
			return nil, fmt.Errorf("lock the tables (quipu store check tells more): %w", err)
		}
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
			if err == nil {
				err = fmt.Errorf("%v holds the lock", row["holder"])
			}
			return nil, fmt.Errorf("wait to change the tables: %w: %w", ctx.Err(), err)
		}
	}
	return func() {
		// If it fails, the lock ends by itself.
		session.Query(cfg.cql("DELETE FROM $ks.quipu_schema WHERE item = 'lock' IF holder = ?"), me).MapScanCASContext(context.WithoutCancel(ctx), make(map[string]any))
	}, nil
}

func migrate(ctx context.Context, session *gocql.Session, cfg Config) error {
	version, consistency, err := readVersion(ctx, session, cfg)
	if err != nil {
		return err
	}
	if version > len(steps) {
		return errNewSchema
	}
	for ; version < len(steps); version++ {
		for _, statement := range steps[version] {
			if err := define(ctx, session, cfg.cql(statement)); err != nil {
				return fmt.Errorf("bring the tables to version %d: %w", version+1, err)
			}
		}
		if err := setVersion(ctx, session, cfg, version+1); err != nil {
			return err
		}
	}
	if consistency != cfg.agreement() {
		return setVersion(ctx, session, cfg, version)
	}
	return nil
}

func setVersion(ctx context.Context, session *gocql.Session, cfg Config, version int) error {
	err := define(ctx, session, cfg.cql("UPDATE $ks.quipu_schema SET version = ?, consistency = ? WHERE item = 'tables' IF version != ?"), version, cfg.agreement(), -1)
	if err != nil {
		return fmt.Errorf("note the version of the tables: %w", err)
	}
	return nil
}

// readVersion returns 0 if there are no tables yet.
func readVersion(ctx context.Context, session *gocql.Session, cfg Config) (version int, consistency string, err error) {
	_, serial, _ := cfg.levels()
	err = readSerially(ctx, session.Query(cfg.cql("SELECT version, consistency FROM $ks.quipu_schema WHERE item = 'tables'")).Consistency(serial), &version, &consistency)
	if errors.Is(err, gocql.ErrNotFound) {
		return 0, "", nil
	}
	if err != nil {
		return 0, "", fmt.Errorf("read the version of the tables: %w", err)
	}
	return version, consistency, nil
}

// verifySchema tells why this node must not use the tables, if so.
func verifySchema(ctx context.Context, session *gocql.Session, cfg Config) error {
	version, consistency, err := readVersion(ctx, session, cfg)
	switch {
	case isInvalid(err) || err == nil && version == 0:
		return errNoSchema
	case err != nil:
		return err
	case version < len(steps):
		return errOldSchema
	case version > len(steps):
		return errNewSchema
	case consistency != cfg.agreement():
		return &schemaError{
			fmt.Sprintf("the nodes on this keyspace use consistency %s, this one is told to use %s: they must agree", consistency, cfg.agreement()),
			"quipu store init changes it for all, while none runs",
		}
	}
	return nil
}

// isInvalid tells whether a statement named what is not there.
func isInvalid(err error) bool {
	var answer gocql.RequestError
	return errors.As(err, &answer) && answer.Code() == gocql.ErrCodeInvalid
}
