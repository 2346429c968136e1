package tabletest

import (
	"testing"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

func TestMemoryConformance(t *testing.T) {
	Run(t, func(*testing.T) table.Table { return NewMemory(table.Layout{}).Connect(nil) })
}
