package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/quipudb/quipu/internal/store/raftstore"
)

type backupCmd struct {
	service
	File string `arg:"" help:"File to write, which must not exist yet; - is standard output."`
}

// Run writes beside the file and renames it at the end: what has the file's name
// is whole.
func (c *backupCmd) Run(ctx context.Context) error {
	body, err := c.get(ctx, "/v1/backup")
	if err != nil {
		return err
	}
	defer body.Close()
	if c.File == "-" {
		_, err := io.Copy(os.Stdout, body)
		return err
	}
	if _, err := os.Stat(c.File); err == nil {
		return fmt.Errorf("%s exists already: choose another name", c.File)
	}
	part, err := os.CreateTemp(filepath.Dir(c.File), filepath.Base(c.File)+".part-*")
	if err != nil {
		return err
	}
	defer os.Remove(part.Name())
	n, err := io.Copy(part, counted(body))
	if err := errors.Join(err, part.Sync(), part.Close()); err != nil {
		return fmt.Errorf("the backup was cut off after %d bytes: %w", n, err)
	}
	if err := os.Rename(part.Name(), c.File); err != nil {
		return err
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(map[string]any{"file": c.File, "bytes": n})
	}
	fmt.Printf("%s: %d bytes\nrestore it with: quipu restore %s --data DIR\n", c.File, n, c.File)
	return nil
}

type restoreCmd struct {
	File string `arg:"" help:"Backup; - is standard input."`
	Data string `help:"Data folder to make, which is empty or missing." env:"QUIPU_DATA" required:"" placeholder:"DIR"`
	Node string `help:"Name of the node that it will be (default: the host's name)." env:"QUIPU_NODE" placeholder:"NAME"`
	JSON bool   `help:"Print what was restored as JSON."`
}

// Run makes the first node of a new cluster.
func (c *restoreCmd) Run() (err error) {
	if c.Node, err = nodeName(c.Node); err != nil {
		return err
	}
	in := io.NopCloser(os.Stdin)
	if c.File != "-" {
		if in, err = os.Open(c.File); err != nil {
			return err
		}
	}
	defer in.Close()
	info, err := raftstore.Restore(counted(in), c.Data, c.Node)
	if err != nil {
		return err
	}
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(info)
	}
	fmt.Printf("%s holds what cluster %s had at %s.\nIt is the first node of a new cluster: quipu serve --data %s --node %s\n",
		c.Data, info.Cluster, info.LogTime.Format("2006-01-02 15:04:05 MST"), c.Data, c.Node)
	return nil
}

// counted shows on a terminal how many bytes were read.
func counted(r io.Reader) io.Reader { return &countedReader{r: r, progress: newProgress()} }

type countedReader struct {
	r        io.Reader
	progress *progress
	bytes    int64
}

func (c *countedReader) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.bytes += int64(n)
	c.progress.update("%d MiB", c.bytes>>20)
	if err != nil {
		c.progress.done()
	}
	return n, err
}
