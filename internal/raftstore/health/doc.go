// Package health detects that a node is much slower than its peers, or that its disk hangs.
//
// The [DiskMonitor] times disk operations. The [Prober] times round trips, and exchanges each member's
// [Condition]. From both, the [Monitor] decides when the node steps aside and when it returns.
package health
