package cassandrastore

import "testing"

func FuzzPlace(f *testing.F) {
	f.Add("-1/4361")
	f.Add("")
	f.Add("9223372036854775807/")
	f.Fuzz(func(t *testing.T, cursor string) {
		p, err := parsePlace(cursor)
		if err != nil {
			return
		}
		again, err := parsePlace(p.String())
		if err != nil || again.compare(p) != 0 {
			t.Errorf("%q: %v, then %v, %v", cursor, p, again, err)
		}
	})
}
