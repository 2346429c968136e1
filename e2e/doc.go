// Package e2e contains the end-to-end tests. They build the quipu binary, run it as real processes,
// and drive it through HTTP, RESP, the command line and signals. The package exports nothing.
//
// # Tiers
//
//	go test ./e2e                                      # needs only Go
//	go test -timeout 1h -tags integration ./e2e        # needs root and scripts/install-test-deps.sh
//	go test -timeout 3h -tags integration,long ./e2e   # all configurations, largest sizes
//
// The first tier runs the commands, and kills and restarts single nodes and clusters. Its table store
// is an in-process Bigtable emulator. The integration tier adds the slower scenarios, such as damaged
// files and wrong clocks. It also adds network and disk faults, load balancers, Redis tools, etcd,
// ZooKeeper and Cassandra. A missing dependency is a failure: no test skips.
//
// # Harness
//
// TestMain builds the binary once, with the tag testhooks so that tests can offset a node's clock.
// Five types run it. Each stops its processes when the test ends.
//
//   - server is one quipu serve process.
//   - cluster is a Raft cluster of servers on the loopback interface.
//   - tableCluster is a cluster of servers that share the database of a table store.
//   - isolatedCluster gives each server its own network namespace and disk, so that a test can
//     drop or delay packets and fill disks. It needs Linux and root.
//   - localCluster runs quipu up, whose supervisor starts and restarts the nodes.
//
// rawClient sends single operations without retrying. workload runs many such clients against a
// cluster and records their history.
//
// # Assertions
//
// A fault can leave the outcome of an add unknown. For a plain add, which has no request ID, tests
// therefore assert acknowledged <= value <= sent. An add with a request ID is retried until it is
// acknowledged, and the value must then be exact. Recorded histories must also be linearizable.
//
// The kill and torture tests log a seed. Set QUIPU_SEED to repeat their random choices. Pass
// -artifacts to keep the node logs of an isolatedCluster.
package e2e
