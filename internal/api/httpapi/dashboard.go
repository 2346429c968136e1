package httpapi

import (
	"net/http"

	"github.com/quipudb/quipu/internal/auth"
)

// dashboardRoutes returns the routes of the dashboard's static files, which contain no data.
func (s *Server) dashboardRoutes() []route {
	return []route{
		{
			method: "GET", path: "/{$}", id: "dashboard", tag: "node", rule: auth.Public,
			summary: "Get the dashboard, an HTML page that reads this API.",
			handler: s.cfg.Dashboard.ServeHTTP, raw: true, monitoring: true,
		},
		{
			method: "GET", path: "/assets/{file...}", id: "dashboardAsset", rule: auth.Public,
			handler: s.cfg.Dashboard.ServeHTTP, raw: true, monitoring: true, undocumented: true,
		},
	}
}

// tokenJSON is the response of GET /v1/token.
type tokenJSON struct {
	Name       string   `json:"name,omitempty" doc:"Name of the token. Omitted if authentication is off."`
	Tenants    []string `json:"tenants" nullable:"false" doc:"The token's tenants in sorted order. Empty if allTenants is true."`
	AllTenants bool     `json:"allTenants"`
}

// handleToken describes the caller's own token, so that a client need not probe for its access.
func (s *Server) handleToken(w http.ResponseWriter, r *http.Request) {
	a := currentAccess(r.Context())
	if err := a.require(auth.AnyToken, ""); err != nil {
		writeError(w, r, err)
		return
	}
	response := tokenJSON{Name: a.TokenName()}
	response.Tenants, response.AllTenants = a.Tenants()
	writeJSON(w, r, http.StatusOK, response)
}
