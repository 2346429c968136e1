// Package kubernetes follows the guides for the Helm chart and for package persist on a real cluster. Run it with
// make test-kubernetes.
package kubernetes
