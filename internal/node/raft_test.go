package node

import (
	"errors"
	"fmt"
	"testing"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/store/raftstore"
)

func TestRefusal(t *testing.T) {
	err := refusal(fmt.Errorf("%w: it is the only voter", raftstore.ErrRefused))
	if !errors.Is(err, httpapi.ErrRefused) || err.Error() != "refused: it is the only voter" {
		t.Errorf("told is %v", err)
	}
}
