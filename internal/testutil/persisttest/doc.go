// Package persisttest tests package persist against the real HTTP API, which its own module cannot import. The tests
// use the default settings and a fake clock. Package e2e kills real processes.
package persisttest
