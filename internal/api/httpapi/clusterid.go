package httpapi

import (
	"fmt"
	"net/http"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// clusterHeader and clusterParam name the cluster that a request is meant for.
const clusterHeader = "Quipu-Cluster"

var clusterParam = queryParameter{
	name: "cluster", schema: stringOf(),
	description: "A cluster ID. The check fails unless the node belongs to that cluster.",
}

// errOtherCluster omits the node's cluster ID, because the caller has not been authenticated.
var errOtherCluster = &quipu.Error{
	Code: quipu.CodeNotReady,
	Message: "this node is starting or belongs to another cluster; " +
		"compare the expected cluster ID with the one in quipu node list",
}

// RequireNoCluster returns a handler for a node that does not know its cluster yet. It rejects every request
// that names a cluster, and passes the others to next.
func RequireNoCluster(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if len(expectedClusters(r)) > 0 {
			WriteError(w, r, errOtherCluster)
			return
		}
		next(w, r)
	}
}

// withClusterCheck rejects a request that names another cluster. This keeps a load balancer from splitting writes
// between two clusters.
func (s *Server) withClusterCheck(next handlerFunc) handlerFunc {
	return func(w http.ResponseWriter, r *http.Request) error {
		for _, want := range expectedClusters(r) {
			if want == "" || want != s.cfg.ClusterID {
				s.stats.otherCluster.Add(1)
				s.otherClusterLog.Do(func() {
					s.cfg.Logger.Warn("rejected a request for another cluster; check the load balancer's --nodes and --cluster",
						"client", r.RemoteAddr, "expected", fmt.Sprintf("%.32s", want), "cluster", s.cfg.ClusterID)
				})
				return errOtherCluster
			}
		}
		return next(w, r)
	}
}

func expectedClusters(r *http.Request) []string {
	if r.URL.Path == "/livez" || r.URL.Path == "/readyz" {
		return append(r.URL.Query()[clusterParam.name], r.Header[clusterHeader]...)
	}
	return r.Header[clusterHeader]
}
