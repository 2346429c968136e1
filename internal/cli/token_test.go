package cli

import (
	"path/filepath"
	"regexp"
	"testing"
)

func TestTokenCommands(t *testing.T) {
	file := " --auth-file " + filepath.Join(t.TempDir(), "tokens.json")
	secret, err := quipuCommand(t, "token create shop --permission write --tenant b,a --expires 1h"+file).Output()
	if err != nil || !regexp.MustCompile(`^quipu_[0-9a-f]{64}\n$`).Match(secret) {
		t.Fatalf("got standard output %q, %v; want only the secret", secret, err)
	}
	run(t, "token create root --permission admin --all-tenants"+file, 0)
	want := regexp.MustCompile(
		`^NAME +PERMISSION +TENANTS +EXPIRES\nshop +write +b,a +\S+Z\nroot +admin +\(all\) +never\s*$`)
	if list := run(t, "token list"+file, 0); !want.MatchString(list) {
		t.Errorf("got list\n%s\nwant %s", list, want)
	}
	for flags, want := range map[string]string{
		"x":                            "either --tenant or --all-tenants",
		"x --tenant a --all-tenants":   "either --tenant or --all-tenants",
		"x --tenant *":                 "wildcards",
		"x --all-tenants --expires 0s": "at least 1s",
		"x/y --all-tenants":            "name must have",
	} {
		expectExit(t, "token create --permission read "+flags+file, exitUsage, want)
	}
	run(t, "token revoke shop"+file, 0)
	expectExit(t, "token revoke shop"+file, exitFailure, `no token named "shop"`)
}
