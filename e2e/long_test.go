//go:build long

package e2e

//nolint:gochecknoinits // The variable is set only under this file's build tag.
func init() { longTier = true }
