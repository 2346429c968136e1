package respapi

import (
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// TestReadOnlyServer checks that a read-only server rejects exactly the writes in accessCases, and
// that it serves the reads around them.
func TestReadOnlyServer(t *testing.T) {
	addr, _ := startServer(t, false /* portable */, func(cfg *Config) { cfg.ReadOnly = true })
	rejected := "-" + codeText(quipu.CodeReadOnly) + " "
	replies := map[string]string{
		`eval "return redis.call('exists', KEYS[1])" 1 k`:     ":0 ",
		`eval "return redis.call('incr', KEYS[1])" 1 k`:       rejected,
		`eval "redis.pcall('incr', KEYS[1]) return 1" 1 k`:    rejected,
		`multi; eval "redis.call('incr', KEYS[1])" 1 k; exec`: "+OK +QUEUED *1 " + rejected,
		"watch k; multi; exists k; hgetall h; exec":           "+OK +OK +QUEUED +QUEUED *2 :0 *0 ",
	}
	changeNoData := []string{"script flush", "function flush", "config set save x", "CONFIG RESETSTAT"}
	for allowed, calls := range accessCases {
		for _, call := range calls {
			switch {
			case call == "quit", call == "multi": // roundTrip would get no reply
			case allowed.Has("read-all"), slices.Contains(changeNoData, call):
				if got := roundTrip(t, dial(t, addr), call); strings.Contains(got, "TRYAGAIN") {
					t.Errorf("%s: got %q, want it to be served", call, got)
				}
			default:
				replies["exists k; "+call] = ":0 " + rejected
				replies["multi; get k; "+call+"; exec"] = "+OK +QUEUED +QUEUED " + rejected
				replies["multi; hgetall h; "+call+"; exec"] = "+OK +QUEUED +QUEUED " + rejected
			}
		}
	}
	c := dial(t, addr)
	for commands, want := range replies {
		commands, want = commands+"; dbsize", want+":0 "
		if got := roundTrip(t, c, strings.ReplaceAll(commands, "; ", "\r\n")); got != want {
			t.Errorf("%s: got %q, want %q", commands, got, want)
		}
	}
}
