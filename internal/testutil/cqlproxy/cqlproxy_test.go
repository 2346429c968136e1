package cqlproxy

import (
	"bytes"
	"slices"
	"testing"
)

// FuzzStatements checks that messages round-trip, and that decoding never panics.
func FuzzStatements(f *testing.F) {
	query := appendLong(nil, "SELECT 1")
	f.Add(byte(opQuery), query)
	f.Add(byte(opExecute), appendString(nil, "id"))
	batch := []byte{0, 0, 2, 0}
	batch = append(appendLong(batch, "UPDATE a"), 0, 1, 0, 0, 0, 1, 'v') // with a value
	batch = append(appendString(append(batch, 1), "id"), 0, 0)
	f.Add(byte(opBatch), batch)
	p := &Proxy{prepared: map[string]string{"id": "UPDATE b"}}
	got, err := p.statements(newMessage(4, 7, opBatch, batch))
	if err != nil || !slices.Equal(got, []string{"UPDATE a", "UPDATE b"}) {
		f.Fatalf("%q, %v", got, err)
	}
	f.Fuzz(func(t *testing.T, opcode byte, body []byte) {
		m := newMessage(4, 7, opcode, body)
		decoded, err := readMessage(bytes.NewReader(m))
		if err != nil || !bytes.Equal(decoded, m) || m.stream() != 7 || m.opcode() != opcode {
			t.Fatalf("%v, %v", decoded, err)
		}
		p.statements(m)
		p.recordPrepared(m, "x")
	})
}

func appendLong(b []byte, s string) []byte {
	b = append(b, 0, 0)
	return appendString(b, s)
}
