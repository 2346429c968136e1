// Package process records when the process started.
package process

import "time"

// Start precedes the creation of every metric in this process. Go initializes packages in the order of their import
// paths, each as soon as its imports allow. This package imports only time, so it comes before client_golang, which
// also has to wait for net/http. See https://go.dev/ref/spec#Program_initialization.
var Start = time.Now()
