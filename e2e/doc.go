// Package e2e is the harness of the end-to-end tests. They run the quipu binary as real processes, and drive it
// through HTTP, RESP, the command line and signals.
//
// # Where a test belongs
//
// The tests are in the subdirectories, divided by what they need:
//
//	process      only Go; part of make test
//	faults       root, for network namespaces and small disks
//	databases    PostgreSQL, Cassandra, etcd and ZooKeeper
//	clients      Python, Node.js, Java and Redis; root, for small disks
//	telemetry    OpenTelemetry, Prometheus and Chromium
//	deployment   load balancers, Helm and systemd
//	upgrade      the Git history, PostgreSQL, Python and Node.js
//	soak         half an hour or more
//	kubernetes   a Kubernetes cluster
//
// To run one of those that need other programs, run scripts/install-test-deps.sh as root, and then for example:
//
//	go test -timeout 1h -tags integration ./e2e/faults        # as in CI, plus scripts/long-only.txt
//	go test -timeout 1h -tags integration,long ./e2e/faults   # all configurations, largest sizes
//
// A missing program is a failure: no test skips. A helper moves into this package when a second directory needs it.
//
// # Processes
//
// [Main] builds the binary with the tag testhooks, so that tests can offset a node's clock. These types run it. Each
// stops its processes when the test ends.
//
//   - [Server] is one quipu serve process.
//   - [Cluster] is a Raft cluster of servers on the loopback interface.
//   - [TableCluster] is a cluster of servers that share a [Database].
//   - [LocalCluster] runs quipu up, whose supervisor starts and restarts the nodes.
//
// [RawClient] sends single operations without retrying. [Workload] runs many such clients against a cluster and
// records their history. [ItemLoad] sends plain POST /items through a load balancer, and tolerates no failure.
//
// # Assertions
//
// A fault can leave the outcome of an add unknown. For a plain add, which has no request ID, tests therefore assert
// acknowledged <= value <= sent. An add with a request ID is retried until it is acknowledged, and the value must then
// be exact. Recorded histories must also be linearizable.
//
// The kill and torture tests log a seed. Set QUIPU_SEED to repeat their random choices. In the directory faults,
// -artifacts keeps the logs of nodes that have a network namespace.
package e2e
