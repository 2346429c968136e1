package cassandrastore

import "github.com/quipudb/quipu/internal/store/tablestore/table"

// statements is all CQL by which cells are read and written. The server parses each
// once.
type statements struct {
	plain, log plainStatements
	guarded    string // the table

	// Conditions of a change. Its id rides on every statement that has nothing else to
	// set, since CQL has no condition without a write.
	ifFence, ifCell string
	// Changes of a cell, and the same if it is as expected.
	setCell, setCellIf, deleteCell, deleteCellIf string

	moveFence, readFence      string
	settleChange, markSettled string
}

// plainStatements are those of a table with plain cells.
type plainStatements struct{ table, set, delete, deleteBetween string }

const (
	cell = " WHERE key = ? AND name = ?"
	when = " IF value = ?"
)

func newPlain(table string) plainStatements {
	return plainStatements{
		table:         table,
		set:           "UPDATE " + table + " USING TIMESTAMP ? SET value = ?" + cell,
		delete:        "DELETE FROM " + table + " USING TIMESTAMP ?" + cell,
		deleteBetween: "DELETE FROM " + table + " USING TIMESTAMP ? WHERE key = ? AND name >= ? AND name <= ?",
	}
}

// plainOf returns the statements for plain cells of a family.
func (s *statements) plainOf(family byte) *plainStatements {
	if family == table.LogFamily {
		return &s.log
	}
	return &s.plain
}

func newStatements(cfg Config) statements {
	s := statements{plain: newPlain(cfg.cql("$ks.plain")), log: newPlain(cfg.cql("$ks.log")), guarded: cfg.cql("$ks.guarded")}
	s.ifFence = "UPDATE " + s.guarded + " USING TTL ? SET change = ? WHERE key = ? IF fence = ?"
	s.ifCell = "UPDATE " + s.guarded + " USING TTL ? SET change = ?" + cell + when
	s.setCell = "UPDATE " + s.guarded + " SET value = ?" + cell
	s.setCellIf = s.setCell + when
	s.deleteCell = "UPDATE " + s.guarded + " USING TTL ? SET value = null, deleted = true" + cell
	s.deleteCellIf = s.deleteCell + when

	s.moveFence = "UPDATE " + s.guarded + " USING TTL ? SET fence = ? WHERE key = ? IF fence != ?"
	s.readFence = "SELECT fence FROM " + s.guarded + " WHERE key = ? LIMIT 1"
	s.settleChange = "SELECT change FROM " + s.guarded + " WHERE key = ? LIMIT 1" // at the serial level
	s.markSettled = "UPDATE " + s.guarded + " USING TIMESTAMP ? AND TTL ? SET settled = ? WHERE key = ?"
	return s
}
