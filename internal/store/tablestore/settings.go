package tablestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// settingsKey is a partition whose guarded cells hold the settings that change an
// answer: all nodes must have the same. No tenant has an empty name.
var settingsKey = table.Key{Family: familyTenants}

const (
	cellWindow = "window"
	cellSkew   = "skew"
	// cellFormat says how counters lie there. Nodes of builds with different ones would not
	// see all that the others count.
	cellFormat   = "format"
	directFormat = "2"
	loggedFormat = "5" // cells of spread counters are logged first; see package redo
)

func formatOf(t table.Table) string {
	if t.Apart() {
		return loggedFormat
	}
	return directFormat
}

// agree makes cfg's settings of request ids those of all nodes. The first node that
// ever opens the database chooses them.
func agree(ctx context.Context, t table.Table, cfg *Config) error {
	for {
		var found []table.Content
		err := again(ctx, func() (err error) {
			found, err = t.Read(ctx, []table.Read{{Key: settingsKey}})
			return err
		})
		if err != nil {
			return fmt.Errorf("read the settings: %w", err)
		}
		if len(found[0].Guarded) > 0 {
			return cfg.adopt(found[0].Guarded, formatOf(t))
		}
		window, skew := cmp.Or(cfg.Window, limit.RequestIDRetention), cmp.Or(cfg.SkewAllowance, limit.MaxClockSkew)
		_, err = t.Change(ctx, table.Change{
			Key: settingsKey, If: []table.Cell{{Name: cellWindow}},
			Set: []table.Cell{{Name: cellWindow, Value: []byte(window.String())}, {Name: cellSkew, Value: []byte(skew.String())}, {Name: cellFormat, Value: []byte(formatOf(t))}},
		})
		if errors.Is(err, table.ErrUnknown) {
			_, err = t.Settle(ctx, table.Read{Key: settingsKey})
		}
		if err != nil {
			return fmt.Errorf("write the settings: %w", err)
		}
	}
}

var errFormat = errors.New("another build of Quipu counts in this database, in another format: take a new keyspace or table, or that build")

// adopt takes the settings that are in the database, unless others were asked for.
func (c *Config) adopt(cells []table.Cell, format string) error {
	if !slices.ContainsFunc(cells, func(cell table.Cell) bool { return cell.Name == cellFormat && string(cell.Value) == format }) {
		return errFormat
	}
	for _, cell := range cells {
		if cell.Name == cellFormat {
			continue
		}
		value, err := time.ParseDuration(string(cell.Value))
		if err != nil {
			return fmt.Errorf("setting %s in the database: %w", cell.Name, err)
		}
		mine := &c.Window
		if cell.Name == cellSkew {
			mine = &c.SkewAllowance
		}
		if *mine != 0 && *mine != value {
			return fmt.Errorf("%s: it is %v for all nodes that count here, not %v", map[string]string{cellWindow: "request-id-retention", cellSkew: "max-clock-skew"}[cell.Name], value, *mine)
		}
		*mine = value
	}
	return nil
}
