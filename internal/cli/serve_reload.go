package cli

import (
	"context"
	"log/slog"
	"os"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/alecthomas/kong"

	"github.com/quipudb/quipu/internal/node"
)

// reloader applies changes to the configuration file while a node starts or runs.
//
// A flag with the tag reload:"" takes effect on reload. Apart from the log level, Node.Reconfigure
// applies such flags. A change to any other flag is only reported.
type reloader struct {
	started *kong.Context // the command with which the process started; never modified
	level   *slog.LevelVar
	logger  *slog.Logger
	failed  atomic.Bool // the last reload was rejected

	mu      sync.Mutex    // serializes reloads and guards the fields below
	current *kong.Context // the last valid command
	config  node.Config   // built from current
	node    *node.Node    // nil while the node is starting
}

// run reloads for each signal until ctx is done.
func (r *reloader) run(ctx context.Context, signals <-chan os.Signal) {
	for {
		select {
		case <-signals:
			r.reload()
		case <-ctx.Done():
			return
		}
	}
}

// attach applies the reloads that happened while n was starting, and makes later reloads apply to n.
func (r *reloader) attach(n *node.Node) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.node = n
	n.Reconfigure(r.config)
}

// reload applies all reloadable settings or, if any setting is invalid, none.
func (r *reloader) reload() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.node != nil {
		r.node.ReloadFiles()
	}
	command, config, err := r.load()
	r.failed.Store(err != nil)
	if err != nil {
		r.logger.Error("reload failed; keeping the previous settings", "error", err)
		return
	}
	if r.node != nil {
		r.node.Reconfigure(config)
	}
	// Log at the more verbose of the old and new levels, so that a change of level is itself visible. Never
	// hide the warning, because the setting that has no effect yet may be the token file.
	level := selectedServe(command).level()
	r.level.Set(min(level, r.level.Level(), slog.LevelWarn))
	r.logger.Info("configuration reloaded", "changed", changedFlags(r.current, command, true))
	if names := changedFlags(r.started, command, false); len(names) > 0 {
		r.logger.Warn("changed settings need a restart", "settings", names)
	}
	r.level.Set(level)
	r.current, r.config = command, config
}

// load repeats the steps by which the process got its settings: it parses the command line and the
// environment, applies the file, and validates the result.
func (r *reloader) load() (*kong.Context, node.Config, error) {
	if selectedServe(r.started).Config == "" {
		return r.current, r.config, nil
	}
	parser, err := newParser()
	if err != nil {
		return nil, node.Config{}, err
	}
	command, err := parser.Parse(r.started.Args)
	if err != nil {
		return nil, node.Config{}, err
	}
	c := selectedServe(command)
	if err := c.complete(command); err != nil {
		return nil, node.Config{}, err
	}
	config, err := c.nodeConfig(r.logger)
	if err != nil {
		return nil, node.Config{}, err
	}
	return command, config, node.ValidateConfig(config)
}

// selectedServe returns the flags of a parsed serve command.
func selectedServe(command *kong.Context) *serveCmd {
	return command.Selected().Target.Addr().Interface().(*serveCmd)
}

// changedFlags returns the names of the reloadable flags, or of the other flags, whose values differ.
func changedFlags(before, after *kong.Context, reloadable bool) []string {
	names := []string{}
	for i, flag := range after.Selected().Flags {
		a, b := before.Selected().Flags[i].Target, flag.Target
		bothEmpty := flag.IsCumulative() && a.Len() == 0 && b.Len() == 0
		if flag.Tag.Has("reload") == reloadable && !bothEmpty && !reflect.DeepEqual(a.Interface(), b.Interface()) {
			names = append(names, flag.Name)
		}
	}
	return names
}
