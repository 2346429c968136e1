package respapi

import (
	"context"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
)

// apart ends the operations on some keys in their own way, as a store may that keeps
// each key for itself.
type apart struct{ between }

func newApart(b Backend) Backend {
	return apart{between{b, func(s *pool.Submission) {
		own := &pool.Submission{Ops: s.Ops, Groups: s.Groups, Requests: s.Requests}
		own.Done = func(own *pool.Submission) {
			s.Results = append(s.Results[:0], own.Results...)
			judge(s.Ops, s.Results)
			s.Done(s)
		}
		b.Submit(own)
	}}}
}

func (apart) TryRead([]quipu.Op, []quipu.Result) bool { return false }

func (a apart) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	err := a.Backend.Read(ctx, ops, results)
	judge(ops, results)
	return err
}

var apartCodes = map[string]quipu.Code{"late": quipu.CodeDeadline, "lost": quipu.CodeUnknown, "huge": quipu.CodeOverflow}

func judge(ops []quipu.Op, results []quipu.Result) {
	for i := range ops {
		if c := apartCodes[ops[i].Name]; c != quipu.CodeOK {
			results[i] = quipu.Result{Code: c}
		}
	}
}

// TestMixedEnds: one error stands for a command on several keys. It does not say "not
// applied" where one of them was changed, or may have been.
func TestMixedEnds(t *testing.T) {
	const (
		late    = "-TRYAGAIN the deadline passed before the command was served, it was not applied "
		unknown = "-UNKNOWN the outcome is unknown: the command may have been applied; retry with the same request id "
	)
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, func(c *Config) { c.Backend = newApart(c.Backend) })
		for _, row := range []struct{ send, want string }{
			{"MSET late 1 late 2", late},
			{"MSET late 1 a 2", unknown},
			{"MSET a 1 late 2", unknown},
			{"DEL late lost", unknown},
			{"DEL late a", unknown},
			{"QUIPU.ONCE k REPLAYED DEL late a", unknown},
			{"MULTI\r\nDEL late a\r\nINCR late\r\nINCR b\r\nEXEC", "+OK +QUEUED +QUEUED +QUEUED *3 " + unknown + late + ":1 "},
			{"MULTI\r\nMGET a late\r\nINCR c\r\nEXEC", "+OK +QUEUED +QUEUED *2 " + late + ":1 "},
		} {
			if got := talk(t, dial(t, addr), row.send); got != row.want {
				t.Errorf("sent %q\n got %q\nwant %q", row.send, got, row.want)
			}
		}
	})
}

// TestWatchUnreadable: a key that can't be read is not watched as an absent one.
func TestWatchUnreadable(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, func(c *Config) { c.Backend = newApart(c.Backend) })
		const huge = "-ERR increment or decrement would overflow "
		if got := talk(t, dial(t, addr), "WATCH a huge\r\nMULTI\r\nINCR a\r\nEXEC"); got != huge+"+OK +QUEUED *1 :1 " {
			t.Errorf("got %q", got)
		}
	})
}
