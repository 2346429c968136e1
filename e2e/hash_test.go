package e2e

import (
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
)

// TestHashesSurviveRestore checks that hashes, renamed names, their expiry and their request IDs are copied.
func TestHashesSurviveRestore(t *testing.T) {
	const requests = "QUIPU.ONCE a HINCRBYFLOAT old f 0.25;QUIPU.ONCE b EXPIRE old 100000;QUIPU.ONCE c RENAME old hash"
	const replies = "$4 0.25 :1 +OK"
	origin, restored := newServer(t), newServer(t)
	origin.start()
	origin.expectReplies("HSET hash replaced 1;HSET old g -1.5;SADD s x;RENAME s set;SET c 1e-3;RENAME c counter",
		":1 :1 :1 +OK +OK +OK")
	origin.expectReplies(requests, replies)
	check := func(s *server) {
		t.Helper()
		s.expectReplies(requests, replies)
		s.expectReplies("DBSIZE;SMEMBERS set;GET counter;EXPIRE hash 200000 XX", ":3 *1 $1 x $5 0.001 :1")
		s.checkCommands([]commandCase{
			{"hash list", "2\thash", 0},
			{"hash get hash", "0.25\tf\n-1.5\tg", 0},
			{"hash get set", "wrong kind", 1},
			{"get hash", "read a hash with quipu hash get", 1},
			{"list", "0.001\tcounter", 0},
		})
	}

	backup := filepath.Join(t.TempDir(), "backup.tar")
	origin.mustRun("backup", backup)
	checkContains(t, origin.mustRun("verify", backup), "1 sets (1 items), 1 hashes (2 fields)")
	origin.mustRun("restore", backup, "--data", restored.dir, "--node", restored.name)
	restored.start()
	check(restored)

	onOneTableStore(t, func(t *testing.T, db database) {
		check(db.startRestored(t, backup, 2))
	})
}

// expectReplies sends RESP commands that are separated by semicolons. In want, spaces replace the line breaks.
func (s *server) expectReplies(commands, want string) {
	s.t.Helper()
	c, err := net.Dial("tcp", s.respAddr)
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	io.WriteString(c, strings.ReplaceAll(commands+";QUIT;", ";", "\r\n"))
	out, err := io.ReadAll(c)
	if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != want+" +OK" {
		s.t.Errorf("%s: got %q, %v; want %q and the reply to QUIT", commands, got, err, want)
	}
}
