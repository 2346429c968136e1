package httpapi

import (
	"bytes"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"testing"
)

// decodeItemBySchema is what itemDecoder must do. Without the option, "case:ignore" would take MongoDB's "_id" for
// "id".
func decodeItemBySchema(d *jsontext.Decoder) (item itemJSON, err error) {
	err = json.UnmarshalDecode(d, &item, jsonv1.MatchCaseSensitiveDelimiter(true))
	return item, err
}

func FuzzItemDecoder(f *testing.F) {
	for _, seed := range []string{
		`{"id":"a","tenant":"t"}`, `{"ID":7,"Tenant":-1,"_id":"x","more":[{"id":1}]}`, `{"\u0069d":"\n\u00e9","tenant":null}`,
		`null`, `{}`, `[]`, `"a"`, `{"id":"a","Id":"b"}`, `{"id":"a","id":"b"}`, `{"id":null,"ID":"b"}`, `{"id":1.5}`,
		`{"id":true}`, `{"tenant":{}}`, `{"id":"\ud800"}`, "{\"id\":\"\xff\"}", `{"id":"a"`, `{"x":1,"x":2}`, `{"ıd":"a"}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		want, wantErr := decodeItemBySchema(jsontext.NewDecoder(bytes.NewBuffer(body)))
		got, err := new(itemDecoder).read(jsontext.NewDecoder(bytes.NewBuffer(body)))
		switch {
		case (err == nil) != (wantErr == nil), err == nil && got != want:
			t.Errorf("%q: got %+v, %v; want %+v, %v", body, got, err, want, wantErr)
		case err != nil && jsontext.Value(body).IsValid() && decodeError(err).Error() != decodeError(wantErr).Error():
			t.Errorf("%q: got the error %q, want %q", body, decodeError(err), decodeError(wantErr))
		}
	})
}

func BenchmarkItemDecoder(b *testing.B) {
	var body []byte
	for i := range 100 {
		body = fmt.Appendf(body, `{"id":"user-%012d","tenant":"shop"}`, i)
	}
	for name, read := range map[string]func(*jsontext.Decoder) (itemJSON, error){
		"tokens": new(itemDecoder).read, "schema": decodeItemBySchema,
	} {
		b.Run(name, func(b *testing.B) {
			d := new(jsontext.Decoder)
			for b.Loop() {
				d.Reset(bytes.NewBuffer(body))
				for range 100 {
					if _, err := read(d); err != nil {
						b.Fatal(err)
					}
				}
			}
		})
	}
}
