//go:build long

package spec

import (
	"testing"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

func TestMutants(t *testing.T) { mutant.RunTests(t) }
