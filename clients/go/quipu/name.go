package quipu

import (
	"fmt"
	"unicode/utf8"
)

const (
	// DefaultTenant is the tenant used when a request does not specify one.
	DefaultTenant = "default"
	// NodeTenant holds the node counters: statistics that nodes record about themselves. It is
	// read-only for clients.
	NodeTenant = "_node"
	// DefaultItemSet is the name of the item set that POST /items adds to.
	DefaultItemSet = "items"

	// MaxNameBytes is the maximum length of a tenant, a name or an item.
	MaxNameBytes = 512
)

// ValidateTenant returns an [Error] with code [CodeInvalid] unless s is 1 to 512 bytes of UTF-8
// without control characters. Reserved tenants are valid; use [IsReserved] to detect them.
func ValidateTenant(s string) error { return ValidateText("tenant", s) }

// ValidateName is like [ValidateTenant] for the name of a counter, item set or hash.
func ValidateName(s string) error { return ValidateText("name", s) }

// ValidateItem is like [ValidateTenant] for an item.
func ValidateItem(s string) error { return ValidateText("item", s) }

// ValidateText is like [ValidateTenant] for any such text. The error names the given field.
func ValidateText(field, s string) error {
	if IsValidName(s) {
		return nil
	}
	switch {
	case s == "":
		return Invalid(field, "is empty: must be 1 to %d bytes", MaxNameBytes)
	case len(s) > MaxNameBytes:
		return Invalid(field, "has %d bytes: the limit is %d", len(s), MaxNameBytes)
	case !utf8.ValidString(s):
		return Invalid(field, "is not valid UTF-8")
	default:
		return Invalid(field, "contains a control character")
	}
}

// IsReserved reports whether tenant begins with an underscore. Such tenants are reserved for Quipu,
// and clients cannot write to them.
func IsReserved(tenant string) bool { return len(tenant) > 0 && tenant[0] == '_' }

// Invalid returns an [Error] with code [CodeInvalid] for an input field. The message is the field name
// followed by the formatted text.
func Invalid(field, format string, args ...any) *Error {
	return &Error{Code: CodeInvalid, Field: field, Message: field + " " + fmt.Sprintf(format, args...)}
}

// IsValidName reports whether s is a valid tenant, name or item: 1 to 512 bytes of UTF-8 without
// control characters (U+0000 to U+001F and U+007F to U+009F).
func IsValidName(s string) bool {
	if len(s) == 0 || len(s) > MaxNameBytes {
		return false
	}
	for i := 0; i < len(s); i++ {
		c := s[i]
		if c < 0x20 || c == 0x7f {
			return false
		}
		if c >= utf8.RuneSelf {
			return validRunes(s[i:])
		}
	}
	return true
}

func validRunes(s string) bool {
	for i, r := range s {
		if r < 0x20 || r >= 0x7f && r <= 0x9f {
			return false
		}
		if r == utf8.RuneError {
			if _, size := utf8.DecodeRuneInString(s[i:]); size == 1 {
				return false
			}
		}
	}
	return true
}
