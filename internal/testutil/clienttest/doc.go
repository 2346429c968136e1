// Package clienttest tests the Go client against the real HTTP API. The client's own module,
// clients/go, cannot import the server, so it has only the tests with fake servers.
package clienttest
