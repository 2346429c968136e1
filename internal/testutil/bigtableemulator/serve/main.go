// Command serve runs a Bigtable emulator until SIGTERM or SIGINT, for scripts/bigtable.sh.
// It saves its tables to a file when it stops, and loads them when it starts. If it is killed,
// all changes since the start are lost.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
)

const transferTimeout = time.Minute

func main() {
	address := flag.String("address", "127.0.0.1:0", "listen address; port 0 selects a free port")
	dir := flag.String("dir", "", "directory for the saved tables and the address file")
	verbose := flag.Bool("verbose", false, "print the log of bttest")
	flag.Parse()
	if !*verbose {
		log.SetOutput(io.Discard)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	if err := run(ctx, *address, *dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, address, dir string) error {
	if dir == "" {
		return errors.New("-dir is required")
	}
	server, err := bigtableemulator.Start(address)
	if err != nil {
		return err
	}
	defer server.Close()
	tables := filepath.Join(dir, "tables")
	if err := load(server, tables); err != nil {
		return fmt.Errorf("load %s: %w", tables, err)
	}
	// The address file signals readiness, so it is written after the tables are loaded.
	if err := replace(filepath.Join(dir, "address"), func(w io.Writer) error {
		_, err := fmt.Fprintln(w, server.Address)
		return err
	}); err != nil {
		return err
	}
	<-ctx.Done()
	return replace(tables, func(w io.Writer) error {
		ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
		defer cancel()
		return server.Save(ctx, w)
	})
}

func load(server *bigtableemulator.Server, name string) error {
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
	defer cancel()
	return server.Load(ctx, f)
}

// replace atomically replaces or creates a file.
func replace(name string, write func(io.Writer) error) error {
	f, err := os.Create(name + ".new")
	if err != nil {
		return err
	}
	if err := errors.Join(write(f), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), name)
}
