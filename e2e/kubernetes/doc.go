// Package kubernetes tests the Helm chart by following its guide on a real cluster. Run it with make test-kubernetes.
package kubernetes
