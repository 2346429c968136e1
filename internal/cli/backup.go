package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
)

type backupCmd struct {
	serverFlags
	File string `arg:"" optional:"" help:"File to create, or - for standard output."`
	Dir  string `help:"Add a dated, verified backup to this directory, instead of FILE." placeholder:"DIR"`
	Keep int    `help:"With --dir: delete all but this many of the cluster's backups (default: keep all)." placeholder:"N"`
	List bool   `help:"With --dir: print its backups, oldest first, without contacting a server."`

	StallTimeout time.Duration `help:"Give up if the server sends nothing for this long." default:"10m"`
}

func (*backupCmd) Help() string {
	return `With --dir, the command is safe to run unattended. It deletes old backups only after it has
verified the new one, and only those of the same cluster. It then tells the cluster, whose metric
quipu_last_backup_timestamp_seconds feeds an alert.`
}

func (c *backupCmd) Run(ctx context.Context, cl *client.Client) error {
	switch {
	case (c.File == "") == (c.Dir == ""):
		return usageErrorf("name either a file or a directory (--dir)")
	case c.Dir == "" && (c.Keep != 0 || c.List):
		return usageErrorf("--keep and --list need --dir")
	case c.Keep < 0:
		return usageErrorf("--keep is %d, must be at least 1", c.Keep)
	case c.List:
		return c.list()
	case c.Dir != "":
		return c.addToDir(ctx, cl)
	case c.File == "-":
		_, _, err := c.download(ctx, cl, os.Stdout)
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
		err = cmp.Or(err, printOne(c.JSON, b, b.Path))
	}
	return err
}

func (c *backupCmd) addToDir(ctx context.Context, cl *client.Client) error {
	dir, start := backupfile.Dir(c.Dir), time.Now()
	if err := dir.RemoveAbandoned(start); err != nil {
		return err
	}
	var added backupfile.Entry
	err := c.save(ctx, cl, dir.TempPattern(), func(temp *os.File, info backupfile.Info) (string, error) {
		if _, err := temp.Seek(0, io.SeekStart); err != nil {
			return "", err
		}
		if _, err := backupfile.Verify(ctx, newProgressReader(temp)); err != nil {
			return "", fmt.Errorf("verify the backup: %w", err)
		}
		var err error
		added, err = dir.Entry(info.Cluster, start)
		return added.Path, err
	})
	if err != nil {
		return err
	}

	// A failure here must not fail the command. A scheduler would retry, and each retry would displace an older backup.
	if err := c.call(ctx, cl, http.MethodPost, "/v1/backup/verified", new(json.RawMessage)); err != nil {
		fmt.Fprintln(os.Stderr, "warning: the backup is good, but the cluster could not record its time:", err)
	}
	if c.Keep == 0 {
		return nil
	}
	removed, err := dir.Prune(added, c.Keep)
	for _, old := range removed {
		fmt.Fprintln(os.Stderr, "deleted", old.Path)
	}
	return err
}

// save downloads a backup to a temporary file whose path matches pattern. It then renames the file to the path that
// accept returns. An interrupted or corrupt backup therefore never appears under its final name.
func (c *backupCmd) save(
	ctx context.Context, cl *client.Client, pattern string, accept func(temp *os.File, info backupfile.Info) (path string, err error),
) error {
	temp, err := os.CreateTemp(filepath.Dir(pattern), filepath.Base(pattern))
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())
	defer temp.Close()
	info, n, err := c.download(ctx, cl, temp)
	if err := cmp.Or(err, temp.Sync()); err != nil {
		return err
	}
	path, err := accept(temp, info)
	if err != nil {
		return err
	}
	if err := cmp.Or(temp.Close(), checkAbsent(path)); err != nil {
		return err
	}
	if err := renameDurably(temp.Name(), path); err != nil {
		return err
	}

	target := "--data DIR"
	if info.Shards > 0 {
		target = fmt.Sprintf("--store STORE, after quipu store init --shards %d", info.Shards)
	}
	text := fmt.Sprintf("%s: %d bytes\nrestore it with: quipu restore %[1]s %[3]s", path, n, target)
	return printOne(c.JSON, map[string]any{"file": path, "bytes": n}, text)
}

// download copies a backup from the server, and checks its checksum. It returns the number of bytes.
func (c *backupCmd) download(ctx context.Context, cl *client.Client, to io.Writer) (backupfile.Info, int64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	errStalled := fmt.Errorf("the server sent nothing for %v (--stall-timeout)", c.StallTimeout)
	stall := time.AfterFunc(c.StallTimeout, func() { cancel(errStalled) })
	defer stall.Stop()

	body, err := send(ctx, cl, http.MethodGet, "/v1/backup")
	if err != nil {
		return backupfile.Info{}, 0, cmp.Or(context.Cause(ctx), err)
	}
	defer body.Close()
	info, n, err := backupfile.Copy(ctx, timerResetter{to, stall, c.StallTimeout}, newProgressReader(body))
	if err != nil {
		err = fmt.Errorf("backup failed after %d bytes: %w; if the node ended it, its log has the reason", n, cmp.Or(context.Cause(ctx), err))
	}
	return info, n, err
}

// timerResetter restarts a timer after each write. The timer does not run during a write.
type timerResetter struct {
	to      io.Writer
	timer   *time.Timer
	timeout time.Duration
}

func (w timerResetter) Write(p []byte) (int, error) {
	w.timer.Stop()
	defer w.timer.Reset(w.timeout)
	return w.to.Write(p)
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
