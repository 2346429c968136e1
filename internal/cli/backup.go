package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

type backupCmd struct {
	serverFlags
	File string `arg:"" optional:"" help:"File to create, or - for standard output."`
	Dir  string `help:"Add a dated, verified backup to this directory, instead of FILE." placeholder:"DIR"`
	Keep int    `help:"With --dir: delete all but this many of the cluster's backups (default: keep all)." placeholder:"N"`
	List bool   `help:"With --dir: print its backups, oldest first, without contacting a server."`

	Final bool `help:"Refuse unless every node that responds is read-only, as before a move."`

	Cluster      string        `help:"Accept or list only backups of the cluster with this ID." env:"QUIPU_CLUSTER" placeholder:"ID"`
	StallTimeout time.Duration `help:"Give up on a server that sends nothing for this long." default:"10m"`

	unchecked string          // a server that did not say which cluster it belongs to
	earlier   []earlierBackup // the backups in Dir that the cluster is checked against
}

func (*backupCmd) Help() string {
	return `With --dir, the command is safe to run unattended. It deletes old backups only after it has
verified the new one, and only those of the same cluster. It then tells the cluster, whose metric
quipu_last_backup_timestamp_seconds feeds an alert. If the cluster's data is from before one of its
backups in the directory, as after a disk snapshot was restored, the command fails.

After a restore, an address can lead to a node of the old cluster. Use --cluster to reject its data.
quipu node list prints the ID.`
}

func (c *backupCmd) Run(ctx context.Context) error {
	switch {
	case (c.File == "") == (c.Dir == ""):
		return usageErrorf("name either a file or a directory (--dir)")
	case c.Dir == "" && (c.Keep != 0 || c.List):
		return usageErrorf("--keep and --list need --dir")
	case c.Keep < 0:
		return usageErrorf("--keep is %d, must be at least 1", c.Keep)
	case c.List:
		return c.list()
	}
	clients, err := c.endpoint().newClientPerServer()
	if err != nil {
		return err
	}
	if err := c.checkSameCluster(ctx, clients); err != nil {
		return err
	}
	if c.Final {
		if err := c.checkWritesStopped(ctx, clients); err != nil {
			return c.endpoint().explain(err)
		}
	}
	return c.endpoint().explain(c.backUpFromAny(ctx, clients))
}

// checkWritesStopped returns an error if any server knows of a live node that accepts writes. It warns of the
// nodes that are down.
func (c *backupCmd) checkWritesStopped(ctx context.Context, clients []*client.Client) error {
	var writable, silent []string
	var failures []error
	for _, cl := range clients {
		var list wire.Nodes
		if err := c.call(ctx, cl, http.MethodGet, "/v1/nodes", &list); err != nil {
			failures = append(failures, err)
		}
		for _, n := range list.Nodes {
			if n.State != "alive" {
				silent = append(silent, n.Name)
			} else if !n.ReadOnly {
				writable = append(writable, n.Name)
			}
		}
	}
	join := func(names []string) string {
		return strings.Join(slices.Compact(slices.Sorted(slices.Values(names))), ", ")
	}
	switch {
	case len(failures) == len(clients):
		return errors.Join(failures...)
	case len(writable) > 0:
		return fmt.Errorf("these nodes accept writes that the backup would lack: %s; restart them with --read-only",
			join(writable))
	case len(silent) > 0:
		fmt.Fprintf(os.Stderr, "warning: these nodes do not respond, and must not start without --read-only: %s\n",
			join(silent))
	}
	return nil
}

// checkSameCluster returns an error if the servers that respond belong to different clusters.
// Otherwise an old node that returns after a restore could supply all further backups.
func (c *backupCmd) checkSameCluster(ctx context.Context, clients []*client.Client) error {
	if len(clients) == 1 {
		return nil
	}
	var server, cluster string
	for _, cl := range clients {
		var nodes wire.Nodes
		if c.call(ctx, cl, http.MethodGet, "/v1/nodes", &nodes) != nil {
			c.unchecked = cl.Servers()[0]
			continue
		}
		if cluster != "" && nodes.Cluster != cluster {
			return fmt.Errorf("%s belongs to cluster %s, but %s belongs to cluster %s; "+
				"list only one cluster's nodes in --server", server, cluster, cl.Servers()[0], nodes.Cluster)
		}
		server, cluster = cl.Servers()[0], nodes.Cluster
	}
	if c.unchecked != "" && cluster != "" && c.Cluster == "" {
		fmt.Fprintf(os.Stderr, "warning: %s does not respond, so cluster %s may not be the current one; use --cluster\n",
			c.unchecked, cluster)
	}
	return nil
}

// checkNotReplaced guards against old nodes that return after a restore while the new cluster is
// down. Their data would become the latest backup. It only warns if all servers agree on the
// cluster, because unrelated clusters may share a directory.
func (c *backupCmd) checkNotReplaced(cluster string) error {
	successor, err := backupfile.Dir(c.Dir).Successor(cluster)
	if err != nil || successor.Path == "" {
		return err
	}
	doubt := fmt.Sprintf("cluster %s may have been replaced by the cluster of the later backup %s",
		cluster, successor.Path)
	if c.unchecked != "" {
		return sourceError{
			fmt.Errorf("%s, and %s does not respond; list only current, running nodes in --server", doubt, c.unchecked),
		}
	}
	fmt.Fprintln(os.Stderr, "warning:", doubt)
	return nil
}

// sourceError reports that a server did not supply a good backup, and that another server can be tried.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// backUpFromAny tries the servers in order, because one unready, hung or corrupt node must not stop all backups.
func (c *backupCmd) backUpFromAny(ctx context.Context, clients []*client.Client) error {
	for {
		err := c.backUp(ctx, clients[0])
		if !errors.As(err, new(sourceError)) || ctx.Err() != nil || len(clients) == 1 {
			return err
		}
		fmt.Fprintf(os.Stderr, "warning: %s: %v; trying the next server\n", clients[0].Servers()[0], err)
		clients = clients[1:]
	}
}

func (c *backupCmd) backUp(ctx context.Context, cl *client.Client) error {
	switch {
	case c.Dir != "":
		return c.addToDir(ctx, cl)
	case c.File == "-":
		_, written, err := c.download(ctx, cl, os.Stdout)
		if source, ok := errors.AsType[sourceError](err); ok && written > 0 {
			return source.Unwrap() // standard output cannot start over
		}
		return err
	}
	if err := checkAbsent(c.File); err != nil {
		return err
	}
	return c.save(ctx, cl, c.File+".part-*", func(*os.File, backupfile.Info) (string, error) { return c.File, nil })
}

func (c *backupCmd) list() error {
	backups, err := backupfile.Dir(c.Dir).List()
	for _, b := range backups {
		if c.Cluster != "" && b.Cluster != c.Cluster {
			continue
		}
		if err := printOne(c.JSON, b, b.Path); err != nil {
			return err
		}
		if time.Until(b.Time) > time.Hour {
			fmt.Fprintf(os.Stderr, "warning: %s is dated in the future, so it may not be the latest backup\n", b.Path)
		}
	}
	return err
}

func (c *backupCmd) addToDir(ctx context.Context, cl *client.Client) error {
	dir, start := backupfile.Dir(c.Dir), time.Now()
	if err := dir.RemoveAbandoned(start); err != nil {
		return err
	}
	if err := c.findEarlier(ctx); err != nil {
		return err
	}
	var added backupfile.Entry
	var unverified error
	err := c.save(ctx, cl, dir.TempPattern(), func(temp *os.File, info backupfile.Info) (string, error) {
		if err := c.checkNotReplaced(info.Cluster); err != nil {
			return "", err
		}
		if _, err := temp.Seek(0, io.SeekStart); err != nil {
			return "", err
		}
		_, err := backupfile.Verify(ctx, newProgressReader(temp))
		switch {
		case errors.Is(err, store.ErrIncompatible): // its checksum is right, and a job may be upgraded after the nodes
			unverified = err
		case errors.Is(err, backupfile.ErrInvalid):
			return "", sourceError{fmt.Errorf("verify the backup: %w", err)}
		case err != nil:
			return "", fmt.Errorf("verify the backup: %w", err)
		}
		if info.ID == "" {
			fmt.Fprintln(os.Stderr,
				"warning: the cluster could not record the backup's ID, so --keep will never delete this backup")
		}
		added, err = dir.Entry(info.Cluster, start)
		return added.Path, err
	})
	if err != nil {
		return err
	}

	// From here on, a failure must not fail the command. A scheduler would retry, and each retry would
	// displace an older backup.
	if unverified != nil {
		fmt.Fprintln(os.Stderr, "warning: the backup was kept, but only its checksum could be verified, "+
			"so no older backup was deleted and quipu_last_backup_timestamp_seconds was not updated:", unverified)
		return nil
	}
	if err := c.call(ctx, cl, http.MethodPost, "/v1/backup/verified", new(json.RawMessage)); err != nil {
		fmt.Fprintln(os.Stderr, "warning: the backup is good, but the cluster could not record its time:", err)
	}
	if c.Keep == 0 {
		return nil
	}
	removed, err := dir.Prune(ctx, added, c.Keep)
	for _, old := range removed {
		fmt.Fprintln(os.Stderr, "deleted", old.Path)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "warning: the backup is good, but an old one could not be deleted:", err)
	}
	return nil
}

// save downloads a backup to a temporary file whose path matches pattern. It then renames the file to the path that
// accept returns. An interrupted or corrupt backup therefore never appears under its final name.
func (c *backupCmd) save(
	ctx context.Context, cl *client.Client, pattern string,
	accept func(*os.File, backupfile.Info) (path string, err error),
) error {
	temp, err := os.CreateTemp(filepath.Dir(pattern), filepath.Base(pattern))
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())
	defer temp.Close()
	info, n, err := c.download(ctx, cl, temp)
	if err != nil {
		return err
	}
	if err := temp.Sync(); err != nil {
		return err
	}
	path, err := accept(temp, info)
	if err != nil {
		return err
	}
	if err := temp.Close(); err != nil {
		return err
	}
	if err := checkAbsent(path); err != nil {
		return err
	}
	if err := renameDurably(temp.Name(), path); err != nil {
		return err
	}

	text := fmt.Sprintf("%s: %d bytes from cluster %s\n"+
		"restore it with: quipu restore %[1]s --data DIR (or --store STORE)", path, n, info.Cluster)
	return printOne(c.JSON, map[string]any{"file": path, "bytes": n, "cluster": info.Cluster}, text)
}

// download copies a backup, and checks its checksum. It returns the number of bytes written.
func (c *backupCmd) download(ctx context.Context, cl *client.Client, to io.Writer) (backupfile.Info, int64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	errStalled := fmt.Errorf("the server sent nothing for %v (--stall-timeout)", c.StallTimeout)
	out := &stallWatcher{to: to, timeout: c.StallTimeout}
	out.timer = time.AfterFunc(out.timeout, func() { cancel(errStalled) })
	defer out.timer.Stop()

	start := time.Now()
	body, err := c.request(ctx, cl)
	if err != nil {
		return backupfile.Info{}, 0, err
	}
	defer body.Close()
	backup, err := c.checkHeader(ctx, body)
	if err != nil {
		return backupfile.Info{}, 0, sourceError{causeOr(ctx, err)}
	}
	info, err := backupfile.Copy(ctx, out, newProgressReader(backup))
	if err != nil && out.err == nil {
		const format = "backup failed after %d bytes: %w; if the node ended it, its log has the reason"
		return info, out.bytes, sourceError{fmt.Errorf(format, out.bytes, causeOr(ctx, err))}
	}
	// Later, this lag cannot be told from the age of the backup.
	if lag := start.Sub(info.LogTime); err == nil && info.ID != "" && lag > time.Minute {
		fmt.Fprintf(os.Stderr, "warning: log time is %v behind this machine's clock, so a restored cluster "+
			"would expire names and request IDs early; see quipu clock status\n", lag.Round(time.Second))
	}
	return info, out.bytes, out.err
}

// checkHeader compares a backup's header with --cluster, and returns a reader of the whole backup.
func (c *backupCmd) checkHeader(ctx context.Context, backup io.Reader) (io.Reader, error) {
	if c.Cluster == "" {
		return backup, nil
	}
	var consumed bytes.Buffer
	header, err := backupfile.ReadInfo(ctx, io.TeeReader(backup, &consumed))
	if err != nil {
		return nil, err
	}
	if header.Cluster != c.Cluster {
		return nil, fmt.Errorf("the backup is of cluster %s, but --cluster is %s; check which is the current one",
			header.Cluster, c.Cluster)
	}
	return io.MultiReader(&consumed, backup), nil
}

// stallWatcher is a writer that restarts a timer after each write. The timer does not run during a write.
type stallWatcher struct {
	to      io.Writer
	timer   *time.Timer
	timeout time.Duration

	bytes int64
	err   error // of the last write
}

func (w *stallWatcher) Write(p []byte) (n int, err error) {
	w.timer.Stop()
	defer w.timer.Reset(w.timeout)
	n, w.err = w.to.Write(p)
	w.bytes += int64(n)
	return n, w.err
}

func checkAbsent(path string) error {
	if _, err := os.Stat(path); err == nil {
		return fmt.Errorf("%s already exists; choose another name", path)
	}
	return nil
}

// renameDurably renames a file within its directory, and syncs the directory.
func renameDurably(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(to))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// causeOr returns the reason why ctx has ended, such as a stalled download, or err if it has not.
func causeOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}
