package respapi

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store"
)

// findAll returns the matches of pattern in text, separated by spaces.
func findAll(pattern, text string) string {
	return strings.Join(regexp.MustCompile(pattern).FindAllString(text, -1), " ")
}

// TestIntrospection checks the parts of replies that match a pattern.
func TestIntrospection(t *testing.T) {
	addr, _ := startServer(t, false /* portable */, func(c *Config) { c.MaxConnections = 77 })
	c := dial(t, addr)
	roundTrip(t, c, "INCR a\r\nSELECT 3\r\nMSET a 1 b 2\r\nSELECT 500\r\nMSET a 1 b 2 c 3\r\nSELECT shop\r\nINCR a")
	const (
		titles      = `# \w+`
		allSections = "# Server # Clients # Memory # Persistence # Stats # Replication # CPU # Cluster # Keyspace"
		sizes       = `db\d+:keys=\d+`
		selection   = `db=\S+ tenant=\S+`
	)
	for _, row := range []struct{ send, pattern, want string }{
		{"INFO", titles, allSections},
		{"INFO nothing Everything", titles, allSections},
		{"INFO stats SERVER nothing stats", titles, "# Server # Stats"},
		{"INFO nothing", `.*`, "$0  "},
		{"INFO clients", `\w+:\d+`, "connected_clients:1 maxclients:77 blocked_clients:0"},
		{"SELECT 3\r\nINFO keyspace", sizes, "db0:keys=1 db3:keys=2"},
		{"SELECT 500\r\nINFO keyspace", sizes, "db0:keys=1 db3:keys=2 db500:keys=3"},
		{"SELECT shop\r\nINFO keyspace", sizes, "db0:keys=1 db3:keys=2"},
		{"SELECT 0\r\nCLIENT INFO", selection, "db=0 tenant=default"},
		{"SELECT default\r\nCLIENT INFO", selection, "db=0 tenant=default"},
		{"SELECT db7\r\nCLIENT LIST", selection, "db=7 tenant=db7"},
		{"SELECT db07\r\nCLIENT INFO", selection, "db=-1 tenant=db07"},
		{"SELECT db0\r\nCLIENT INFO", selection, "db=-1 tenant=db0"},
		{"CONFIG GET databases\r\nCONFIG GET maxcl*", `.*`, "*2 $9 databases $2 16 *2 $10 maxclients $2 77 "},
		{"HELLO 3\r\nCLIENT INFO", `txt:|resp=\d`, "txt: resp=3"},
	} {
		if got := findAll(row.pattern, roundTrip(t, c, row.send)); got != row.want {
			t.Errorf("%q: got %q, want %q", row.send, got, row.want)
		}
	}
}

// hangingSizes is a backend on which the size of the tenant db1 never arrives, and every other tenant has one name.
type hangingSizes struct{ Backend }

func (b hangingSizes) Stale() (store.Reader, time.Duration) { return b, 0 }

func (hangingSizes) Size(ctx context.Context, tenant string) (int64, error) {
	if tenant == "db1" {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return 1, nil
}

func TestInfoWithUnavailableDatabase(t *testing.T) {
	t.Parallel()
	addr, _ := startServer(t, false /* portable */, func(c *Config) { c.Backend = hangingSizes{c.Backend} })
	if got, want := findAll(`db[0-2]:`, roundTrip(t, dial(t, addr), "INFO")), "db0: db2:"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHumanBytes(t *testing.T) {
	for bytes, want := range map[uint64]string{0: "0B", 1023: "1023B", 1024: "1.00K", 3 << 19: "1.50M", 1 << 63: "8.00E"} {
		if got := humanBytes(bytes); got != want {
			t.Errorf("%d: got %q, want %q", bytes, got, want)
		}
	}
}
