package naming

import (
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

func TestIsValidHidden(t *testing.T) {
	longest := HiddenPrefix + strings.Repeat("x", MaxHiddenBytes-1)
	for name, valid := range map[string]bool{
		HiddenPrefix + "é": true, longest: true, longest + "x": false, "": false, "x": false,
		HiddenPrefix + HiddenPrefix: false,
		HiddenPrefix + "\xff":       false,
	} {
		if IsValidHidden(name) != valid || valid && quipu.IsValidName(name) {
			t.Errorf("%.20q: want valid=%v, and never a valid visible name", name, valid)
		}
	}
}
