//go:build integration

package deployment

import (
	"fmt"
	"net/http"
	"os"
	"sync"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// onBalancedClusters runs test in parallel for HAProxy and NGINX, each in front of its own three nodes.
// front sends its requests to the load balancer.
func onBalancedClusters(t *testing.T, test func(t *testing.T, c *e2e.Cluster, front *e2e.Server)) {
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := e2e.StartLoopbackCluster(t, 3)
			lb := e2e.StartBalancer(t, kind, c.Nodes[0].ClusterID(), c.Nodes)
			if kind == "nginx" {
				e2e.WaitFor(t, "the first reload, which closes idle connections", func() error {
					_, err := os.Stat(lb.ActivePath)
					return err
				})
			}
			front := e2e.NewServer(t)
			front.Name, front.HTTPAddr = kind, lb.Addrs["http"]
			test(t, c, front)
		})
	}
}

// nodeWithRole returns the "leader" or a "follower".
func nodeWithRole(c *e2e.Cluster, role string) *e2e.Server {
	if role == "leader" {
		return c.Leader()
	}
	return c.Others(c.Leader())[0]
}

// TestBalancerHidesFailuresFromItems checks that no plain POST /items fails while a follower or the leader
// hangs or is killed. TestSystem in e2e/databases does that for the table stores.
func TestBalancerHidesFailuresFromItems(t *testing.T) {
	onBalancedClusters(t, func(t *testing.T, c *e2e.Cluster, front *e2e.Server) {
		items := e2e.StartItemLoad(t, front.HTTPAddr)
		// waitForTraffic keeps a fault from hitting a node that the load balancer still avoids.
		waitForTraffic := func(n *e2e.Server) {
			before := metric(n, requestsMetric)
			e2e.WaitUntil(t, n.Name+" to receive items", func() bool { return metric(n, requestsMetric) > before+20 })
		}
		for range e2e.Sized(1, 5) {
			for _, fault := range []string{"hangs", "is killed"} {
				for _, role := range []string{"follower", "leader"} {
					victim := nodeWithRole(c, role)
					waitForTraffic(victim)
					if fault == "hangs" {
						victim.Freeze()
						items.WaitForAcks(20)
						victim.Signal(syscall.SIGCONT)
					} else {
						victim.Kill()
						items.WaitForAcks(20)
						victim.Start()
					}
					c.WaitAllReady()
					t.Logf("the %s %s: the slowest request took %v", role, fault, items.Slowest())
				}
			}
		}
		items.Stop()
	})
}

// TestLateAttemptThroughBalancer checks that a node that resumes drops the requests that the load balancer has
// retried elsewhere. Their items have been removed in the meantime, and must not return.
func TestLateAttemptThroughBalancer(t *testing.T) {
	onBalancedClusters(t, func(t *testing.T, c *e2e.Cluster, front *e2e.Server) {
		for _, role := range []string{"follower", "leader"}[:e2e.Sized(1, 2)] {
			// A node discards a new connection that has closed without reading it. That is the easy case, so
			// repeat until a request has waited on a pooled connection. The node answers that one with 408.
			e2e.WaitUntil(t, "a resumed "+role+" to reject a request", func() bool {
				victim := nodeWithRole(c, role)
				healthy := c.Others(victim)[0]
				rejected := metric(victim, clientErrorsMetric)
				postItems(front) // fills the load balancer's pools of connections
				victim.Freeze()
				postItems(front)
				e2e.WaitFor(t, "the items to be removed", func() error {
					return healthy.Call(http.MethodDelete, "/v1/tenants/"+e2e.ItemTenant+"/sets/items", nil)
				})

				victim.Signal(syscall.SIGCONT)
				victim.AddEventually("barrier", "") // commits after the writes that the node has queued
				if got := victim.CountItems(); got != 0 {
					t.Fatalf("%d removed items returned after the %s resumed", got, role)
				}
				return metric(victim, clientErrorsMetric) > rejected
			})
		}
	})
}

// postItems adds items concurrently, so that each node receives some.
func postItems(front *e2e.Server) {
	var requests sync.WaitGroup
	for i := range 18 {
		requests.Go(func() {
			if err := front.PostItem(fmt.Sprint("item", i)); err != nil {
				front.T.Error(err)
			}
		})
	}
	requests.Wait()
}

const (
	requestsMetric     = "quipu_http_requests_total"
	clientErrorsMetric = "quipu_http_client_errors_total"
)

func metric(n *e2e.Server, name string) float64 {
	n.T.Helper()
	samples, err := n.Metrics()
	value, ok := samples[name]
	if err != nil || !ok {
		n.T.Fatalf("%s has no metric %s (error %v)", n.Name, name, err)
	}
	return value
}
