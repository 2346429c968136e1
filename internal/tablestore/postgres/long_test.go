//go:build long

package postgres_test

import (
	"testing"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

func TestMutants(t *testing.T) { mutant.RunTests(t, "integration") }
