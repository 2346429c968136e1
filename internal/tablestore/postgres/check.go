package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

// The kinds of findings that do not stop writes. docs/operate/table-stores.md lists them.
const (
	kindFullPageWrites  = "full_page_writes"
	kindAutovacuum      = "autovacuum"
	kindMissingStandby  = "missing_standby"
	kindWildcardStandby = "wildcard_standby"
	kindOldSnapshot     = "old_snapshot"
	kindIgnoredSetting  = "ignored_setting"
	kindUnchecked       = "unchecked"
)

var (
	_ table.Inspector  = (*Table)(nil)
	_ table.Rememberer = (*Table)(nil)
)

// FindingKinds implements [table.Inspector].
func (*Table) FindingKinds() []string {
	return []string{
		table.KindFsync, table.KindAsynchronousStandby, table.KindInactiveSlot, kindFullPageWrites, kindAutovacuum,
		kindMissingStandby, kindWildcardStandby, kindOldSnapshot, kindIgnoredSetting, kindUnchecked,
	}
}

// Inspect implements [table.Inspector]. It cannot see replication below PostgreSQL, such as that of a disk.
func (t *Table) Inspect(ctx context.Context, memos []string) ([]table.Finding, error) {
	return inspect(ctx, t.blobs, &t.watches, memos) // the other pools fill up while commits wait for a standby
}

// Inspect is like [Table.Inspect], but needs no schema.
func Inspect(ctx context.Context, cfg Config) ([]table.Finding, error) {
	pools, err := newPools(cfg, 1)
	if err != nil {
		return nil, err
	}
	defer closePools(pools...)
	return inspect(ctx, pools[0], new(watches), nil)
}

// Check reports what [Table.Inspect] does, and what would keep a node from starting or from writing.
func Check(ctx context.Context, cfg Config) ([]table.Finding, error) {
	pools, err := newPools(cfg, 1)
	if err != nil {
		return nil, err
	}
	defer closePools(pools...)
	p := pools[0]

	findings, err := inspect(ctx, p, new(watches), nil)
	if err != nil {
		remedy := "check the connection string, and that one of its hosts accepts writes"
		return []table.Finding{{Problem: err.Error(), Remedy: remedy}}, nil
	}
	_, err = checkSchema(ctx, p)
	if finding, ok := errors.AsType[table.Finding](err); ok {
		return append(findings, finding), nil
	}
	if err != nil || slices.ContainsFunc(findings, func(f table.Finding) bool { return f.Kind == kindMissingStandby }) {
		return findings, err
	}
	if _, err := p.run(ctx, statement{sql: "update $schema.heads set epoch = epoch where shard = 0"}); err != nil {
		findings = append(findings, table.Finding{
			Problem: "a test write failed: " + err.Error(),
			Remedy:  "check that enough standbys are streaming, and that no session has locked the tables",
		})
	}
	return findings, nil
}

// watches is the state that lasts from one inspection to the next.
type watches struct {
	standbys standbyWatch
	slots    slotWatch
}

// inspection collects findings.
type inspection struct {
	*watches
	memos    []string
	findings []table.Finding
}

func (in *inspection) report(kind, problem, remedy string) {
	in.findings = append(in.findings, table.Finding{Kind: kind, Problem: problem, Remedy: remedy})
}

// inspect reads only what every role may see by default.
func inspect(ctx context.Context, p *pool, w *watches, memos []string) ([]table.Finding, error) {
	in := inspection{watches: w, memos: memos}
	for _, check := range []func(context.Context, *pool) error{
		in.checkSettings, in.checkStandbys, in.checkSlots, in.checkSnapshots,
	} {
		err := check(ctx, p)
		_, cannotConnect := errors.AsType[*pgconn.ConnectError](err)
		switch {
		case hasCode(err, classSchemaOrGrant, classUnsupported) && !cannotConnect:
			in.report(kindUnchecked, "a check cannot run: "+err.Error(), "let the role read that view")
		case err != nil:
			return nil, err
		}
	}
	in.checkURL(p.cfg)
	return in.findings, nil
}

// selectSettings uses no view, so that it works whatever the role may read.
const selectSettings = `select current_setting('fsync')::boolean, current_setting('full_page_writes')::boolean,
	current_setting('autovacuum')::boolean`

func (in *inspection) checkSettings(ctx context.Context, p *pool) error {
	var fsync, fullPageWrites, autovacuum bool
	scan := []any{&fsync, &fullPageWrites, &autovacuum}
	if _, err := p.run(ctx, statement{sql: selectSettings, scan: scan}); err != nil {
		return err
	}
	if !fsync {
		in.findings = append(in.findings,
			table.DataLoss(table.KindFsync, "fsync is off, so a power loss can lose acknowledged counts",
				"turn it on; a service with its own durable storage, such as Neon, keeps it off and needs the flag"))
	}
	if !fullPageWrites {
		in.report(kindFullPageWrites, "full_page_writes is off, so a power loss can corrupt the tables",
			"turn it on, unless the storage never writes part of a page")
	}
	if !autovacuum {
		in.report(kindAutovacuum, "autovacuum is off, so the tables grow with each commit", "turn it on")
	}
	return nil
}

// selectReplication returns the fields of [replication], except the timeline.
//
// Without the privileges of pg_read_all_stats, the state of a connection is null. Other views then still identify a
// logical subscriber, which has a database, and a base backup. A WAL archiver differs from a standby only by its name.
const selectReplication = `with receiver as (
	select sender.application_name as name, sender.state,
		datid is null and (sender.state is null or replay_lsn is not null)
			and sender.application_name !~ '^(pg_receivewal|barman_.*)$' as is_standby
	from pg_stat_replication as sender join pg_stat_activity using (pid)
	where (sender.state is null or write_lsn is not null or replay_lsn is not null)
		and pid not in (select pid from pg_stat_progress_basebackup)
		and not exists (select from pg_replication_slots where active_pid = pid and slot_name like 'pg\_basebackup\_%')
		and sender.application_name <> 'pg_basebackup'
)
select current_setting('synchronous_standby_names'),
	array(select application_name from pg_stat_replication),
	array(select name from receiver where is_standby),
	array(select name from receiver where not is_standby order by 1),
	array(select distinct name from receiver where is_standby and state is distinct from 'catchup' order by 1),
	pg_has_role('pg_read_all_stats', 'usage')`

// selectTimeline avoids pg_control_checkpoint, which shows a promotion only after the next checkpoint.
const selectTimeline = "select left(pg_walfile_name(pg_current_wal_lsn()), 8)"

func (in *inspection) checkStandbys(ctx context.Context, p *pool) error {
	var r replication
	scan := []any{&r.setting, &r.senders, &r.standbys, &r.others, &r.caughtUp, &r.seesStates}
	if _, err := p.run(ctx, statement{sql: selectReplication, scan: scan}); err != nil {
		return err
	}
	if r.onlyAsynchronous() || len(in.memos) > 0 {
		// Without the privilege, the finding outlasts a promotion, which is safe.
		_, err := p.run(ctx, statement{sql: selectTimeline, scan: []any{&r.timeline}})
		if err != nil && !hasCode(err, classSchemaOrGrant, classUnsupported) {
			return err
		}
	}
	if r.missing() > 0 {
		// A former primary that restarts looks the same. Letting it commit would split the counts between two servers.
		in.report(kindMissingStandby, "a synchronous standby is missing, so every commit waits",
			fmt.Sprintf("if another server has been promoted in its place, stop this one; otherwise start the standby, "+
				"or correct synchronous_standby_names, which is %q; the connected names are %q", r.setting, r.senders))
	}
	if finding, found := in.standbys.check(r, in.memos, time.Now()); found {
		in.findings = append(in.findings, finding)
	}
	if strings.Contains(r.setting, "*") {
		in.report(kindWildcardStandby,
			"synchronous_standby_names contains *, so a WAL archiver can confirm a commit that no standby has",
			"list the standbys by name")
	}
	return nil
}

// maxDeadRows is the number of old versions of the heads at which a snapshot is reported. Each commit leaves one, which
// cannot be removed while an older snapshot exists. The age of a snapshot alone would not do, because on a busy server
// it soon counts many transactions of other applications.
const maxDeadRows = 5000

// selectOldestSnapshot prefers the holder of a transaction ID, because that is also the xmin of all later sessions.
const selectOldestSnapshot = `with session as (
	select datname, backend_xid, backend_xmin,
		case when pid in (select pid from pg_stat_replication)
			then format('a transaction on the standby %L', application_name)
			else format('the transaction with PID %s (role %s, application %L)', pid, usename, application_name)
		end as name
	from pg_stat_activity where pid not in (select pid from pg_stat_progress_vacuum)
)
select name from (
	select name, backend_xid, 1 from session
	union all select format('the prepared transaction %L', gid), transaction, 1 from pg_prepared_xacts
	union all select 'the replication slot ' || slot_name, xmin, 2 from pg_replication_slots
	union all select name, backend_xmin, 3 from session where datname is null or datname = current_database()
) as holder (name, xid, rank)
where age(xid) > $2
	and (select n_dead_tup from pg_stat_user_tables where schemaname = $1 and relname = 'heads') > $2
order by age(xid) desc, rank, name limit 1`

func (in *inspection) checkSnapshots(ctx context.Context, p *pool) error {
	var holder string
	rows, err := p.run(ctx, statement{
		sql: selectOldestSnapshot, args: []any{p.cfg.Schema, maxDeadRows}, scan: []any{&holder},
	})
	if err == nil && rows > 0 {
		in.report(kindOldSnapshot, holder+" keeps vacuum from removing old rows, so the tables keep growing",
			"if it was forgotten, end it with pg_terminate_backend, ROLLBACK PREPARED or pg_drop_replication_slot")
	}
	return err
}

// ignoredSetting matches the settings of a connection string that [Config.parse], newPools or the prelude override.
var ignoredSetting = regexp.MustCompile(`\b(pool_(max|min|min_idle)_conns|default_query_exec_mode|lock_timeout)\b|` +
	`\bsynchronous_commit\s*(=|%3D)\s*'?(off|local|remote_write)|` +
	`\btarget_session_attrs\s*=\s*'?(read-only|standby|prefer-standby)`)

func (in *inspection) checkURL(cfg Config) {
	for _, setting := range ignoredSetting.FindAllString(cfg.URL, -1) {
		in.report(kindIgnoredSetting, fmt.Sprintf("Quipu ignores %s in the connection string", setting),
			"remove it, and restart the node")
	}
	if _, err := cfg.parseCurrent(); err != nil {
		in.report(kindIgnoredSetting, "new connections use the settings from the node's start, because "+err.Error(),
			"correct that, or restart the node")
	}
}
