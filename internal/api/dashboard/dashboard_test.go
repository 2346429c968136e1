package dashboard

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"testing"
)

func get(url string, header ...string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, url, nil)
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	Handler().ServeHTTP(w, r)
	return w
}

// TestReferences follows the links and imports from the page, and checks that they lead to exactly the embedded files.
func TestReferences(t *testing.T) {
	reference := regexp.MustCompile(`(?:href|src)="([^"]+)"|from '([^']+)';`)
	seen := make(map[string]bool)
	for queue := []string{"/", "/assets/third_party/uplot/LICENSE"}; len(queue) > 0; queue = queue[1:] {
		url := queue[0]
		if seen[url] {
			continue
		}
		seen[url] = true
		w := get(url)
		policy := w.Header().Get("Content-Security-Policy")
		if w.Code != http.StatusOK || w.Header().Get("Content-Type") == "" ||
			!strings.HasPrefix(policy, "default-src 'none'") || strings.Contains(policy, "unsafe") {
			t.Errorf("%s: got %d %v", url, w.Code, w.Header())
		}
		for _, m := range reference.FindAllStringSubmatch(w.Body.String(), -1) {
			queue = append(queue, path.Join(path.Dir(url), m[1]+m[2]))
		}
	}
	fs.WalkDir(static, "static", func(name string, entry fs.DirEntry, _ error) error {
		if !entry.IsDir() && entry.Name() != "index.html" && !seen[strings.Replace(name, "static", "/assets", 1)] {
			t.Errorf("%s is not used", name)
		}
		return nil
	})
}

func TestStatus(t *testing.T) {
	etag := get("/assets/app.js").Header().Get("ETag")
	for _, c := range []struct {
		url    string
		header []string
		want   int
	}{
		{"/assets/app.js", []string{"If-None-Match", etag}, http.StatusNotModified},
		{"/assets/api.js", []string{"If-None-Match", etag}, http.StatusOK},
		{"/assets/app.js", []string{"Range", "bytes=0-0,2-2"}, http.StatusOK},
		{"/assets/third_party/uplot", nil, http.StatusNotFound},
		{"/assets/../dashboard.go", nil, http.StatusNotFound},
	} {
		if got := get(c.url, c.header...).Code; got != c.want {
			t.Errorf("%s %q: got status %d, want %d", c.url, c.header, got, c.want)
		}
	}
}
