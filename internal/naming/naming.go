// Package naming defines the syntax of hidden names.
package naming

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	// HiddenPrefix starts the hidden names, under which Quipu stores a tenant's usage history, quotas and
	// deduplication records. They hold ordinary counters and item sets, but listings omit them and the name limit
	// does not count them. The prefix is a control character, so a hidden name is never a valid name.
	HiddenPrefix = "\x01"
	// MaxHiddenBytes is the maximum length of a hidden name, including the prefix.
	MaxHiddenBytes = 2 * quipu.MaxNameBytes
)

// IsHidden reports whether name starts with [HiddenPrefix].
func IsHidden(name string) bool { return name != "" && name[0] == HiddenPrefix[0] }

// IsValidHidden reports whether s is [HiddenPrefix] followed by UTF-8 without control characters, and has at most
// [MaxHiddenBytes] bytes.
func IsValidHidden(s string) bool {
	return IsHidden(s) && len(s) <= MaxHiddenBytes && utf8.ValidString(s) &&
		!strings.ContainsFunc(s[len(HiddenPrefix):], unicode.IsControl)
}
