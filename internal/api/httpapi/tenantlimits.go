package httpapi

import (
	"net/http"
	"strconv"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// withinRateLimit charges ops to their tenants' rate limits. If a limit is exceeded, it writes the error
// response and returns false.
func (s *Server) withinRateLimit(w http.ResponseWriter, r *http.Request, ops ...quipu.Op) bool {
	if !s.cfg.Limits.HasRateLimits() {
		return true
	}
	// A caller must not be able to use up, or learn about, the limit of a tenant that it cannot access.
	if err := authorizeOps(r.Context(), ops); err != nil {
		writeError(w, r, err)
		return false
	}
	err := s.cfg.Limits.Admit(ops)
	if err != nil {
		writeRateError(w, r, err)
	}
	return err == nil
}

func writeRateError(w http.ResponseWriter, r *http.Request, err *limit.RateError) {
	w.Header().Set("Retry-After", strconv.FormatInt(int64((err.RetryAfter+time.Second-1)/time.Second), 10))
	writeError(w, r, &quipu.Error{Code: quipu.CodeRateLimited, Message: err.Error()})
}
