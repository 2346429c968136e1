//go:build long

package persisttest

import (
	"testing"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

func TestMutants(t *testing.T) { mutant.RunTests(t) }
