package bigtablestore

import (
	"fmt"

	"cloud.google.com/go/bigtable"
	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// A row's key is
//
//	| family | hash of the ID, 4 hex digits | ID |
const keyHead = 1 + 4

func rowKey(k table.Key) string {
	return fmt.Sprintf("%s%04x%s", []byte{k.Family}, xxhash.Sum64String(k.ID)>>48, k.ID)
}

func idOf(rowKey string) string { return rowKey[keyHead:] }

// latest passes the newest version of a family's cells within a range of names, at most
// limit of them if it is not 0.
func latest(family, from, to string, limit int) bigtable.Filter {
	filters := []bigtable.Filter{bigtable.ColumnRangeFilter(family, from, to), bigtable.LatestNFilter(1)}
	if limit > 0 {
		filters = append(filters, bigtable.CellsPerRowLimitFilter(limit))
	}
	return bigtable.ChainFilters(filters...)
}

// maxFilter bounds the names that one request asks for: a filter has 20,480 bytes.
const maxFilter = 20_000

// cellsNamed passes each the first n of some cells, as many as fit into a request. A range
// for each is found faster than a pattern of their names.
func cellsNamed(names []string, families ...string) (filters []bigtable.Filter, n int) {
	for size := 0; n < len(names); n++ {
		name := names[n]
		for _, family := range families {
			size += 2*len(name) + len(family) + 20
		}
		if size > maxFilter && n > 0 {
			break
		}
		for _, family := range families {
			filters = append(filters, bigtable.ColumnRangeFilter(family, name, name+"\x00"))
		}
	}
	return filters, n
}

// decode returns a family's cells of a row.
func decode(row bigtable.Row, family string) []table.Cell {
	items := row[family]
	if len(items) == 0 {
		return nil
	}
	cells := make([]table.Cell, len(items))
	for i, item := range items {
		cells[i] = table.Cell{Name: item.Column[len(family)+len(":"):], Value: item.Value}
		if item.Value == nil {
			cells[i].Value = []byte{} // an empty value is a value
		}
	}
	return cells
}
