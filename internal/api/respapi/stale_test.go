package respapi

import (
	"context"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// cutOff is the store of a node that reaches no other: writes that were under way
// got through, and what it holds is an hour old.
type cutOff struct{ Backend }

func (cutOff) TryRead([]quipu.Op, []quipu.Result) bool       { return false }
func (cutOff) WhenCurrent(_ time.Duration, done func(error)) { go done(quipu.ErrNoMajority) }
func (cutOff) Size(context.Context, string) (int64, error)   { return 0, quipu.ErrNoMajority }
func (cutOff) Random(context.Context, string) (string, bool, error) {
	return "", false, quipu.ErrNoMajority
}
func (cutOff) Read(context.Context, []quipu.Op, []quipu.Result) error {
	return quipu.ErrNoMajority
}
func (cutOff) List(context.Context, store.ListRequest) (store.ListPage, error) {
	return store.ListPage{}, quipu.ErrNoMajority
}
func (c cutOff) Stale() (store.Reader, time.Duration) {
	r, _ := c.Backend.Stale()
	return r, time.Hour - time.Microsecond
}

// TestReadOnly: after READONLY a node that is cut off answers reads, and tells their
// age; what was sent before it is refused.
func TestReadOnly(t *testing.T) {
	const refused = "-TRYAGAIN this node reaches no majority of its cluster, the command was not applied "
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, func(c *Config) { c.Backend = cutOff{c.Backend} })
		talk(t, dial(t, addr), "MSET a 5 b 6\r\nSADD s x")
		for _, row := range []struct{ send, want string }{
			{"GET a", refused},
			{"MGET a b\r\nSCARD s", refused + refused},
			{"DBSIZE\r\nKEYS *\r\nSMEMBERS s\r\nRANDOMKEY\r\nSSCAN s 0", refused + refused + refused + refused + refused},
			{"READONLY\r\nGET a\r\nMGET a b\r\nSCARD s", "+OK $1 5 *2 $1 5 $1 6 :1 "},
			{"READONLY\r\nDBSIZE\r\nKEYS a*\r\nSMEMBERS s\r\nSSCAN s 0", "+OK :3 *1 $1 a *1 $1 x *2 $1 0 *1 $1 x "},
			{"READONLY\r\nMULTI\r\nGET a\r\nEXEC", "+OK +OK +QUEUED *1 $1 5 "},
			{"READONLY\r\nINCR n\r\nGET n\r\nDEL n", "+OK :1 $1 1 :1 "},
			{"READONLY\r\nWATCH a", "+OK " + refused},
			{"GET a\r\nREADONLY", refused + "+OK "},
			{"READONLY\r\nDBSIZE\r\nREADWRITE\r\nGET a", "+OK :3 +OK " + refused},
			{"READONLY\r\nDBSIZE\r\nRESET\r\nGET a", "+OK :3 +RESET " + refused},
			{"QUIPU.AGE\r\nHELLO 3 SETNAME\r\nQUIPU.AGE x", ":3600000 -ERR Syntax error in HELLO option 'setname' -ERR wrong number of arguments for 'quipu.age' command "},
		} {
			if got := talk(t, dial(t, addr), row.send); got != row.want {
				t.Errorf("sent %q\n got %q\nwant %q", row.send, got, row.want)
			}
		}
		c := dial(t, addr)
		talk(t, c, "HELLO 3\r\nREADONLY")
		if got := talk(t, c, "QUIPU.AGE\r\nGET a\r\nGET none"); got != ":3600000 $1 5 _ " {
			t.Errorf("RESP3: %q", got)
		}
	})
}
