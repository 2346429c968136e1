package spread

import (
	"testing"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

// TestMutantsApply checks that every mutant still matches the source.
func TestMutantsApply(t *testing.T) { mutant.CheckApply(t) }
