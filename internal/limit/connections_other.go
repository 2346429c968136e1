//go:build !unix

package limit

// OpenConnections returns the maximum number of open connections per API server.
func OpenConnections() int { return Connections }
