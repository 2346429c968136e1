package script

import (
	"testing"
)

// hostFunc adapts a function to Host.
type hostFunc func(args [][]byte, resp3 bool) []byte

func (f hostFunc) Call(args [][]byte, resp3 bool) []byte { return f(args, resp3) }

func mustCompile(t testing.TB, source string) *Script {
	t.Helper()
	s, err := Compile(source)
	if err != nil {
		t.Fatalf("compile %.200q: %v", source, err)
	}
	return s
}

func BenchmarkIncrementAndExpire(b *testing.B) {
	for name, reply := range map[string][]byte{"commands=1": []byte(":1000\r\n"), "commands=2": []byte(":1\r\n")} {
		b.Run(name, func(b *testing.B) {
			vm, req := NewVM(), &Request{
				Script: mustCompile(b, `local n=redis.call('INCR',KEYS[1]) if n==1 then redis.call('EXPIRE',KEYS[1],ARGV[1]) end return n`),
				Keys:   []string{"requests:alice"},
				Args:   []string{"60"},
				Host:   hostFunc(func([][]byte, bool) []byte { return reply }),
			}
			var got []byte
			b.ReportAllocs()
			for b.Loop() {
				got, _ = vm.Run(got[:0], req)
			}
			if string(got) != string(reply) {
				b.Fatalf("got %q, want %q", got, reply)
			}
		})
	}
}
