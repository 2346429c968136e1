// Package wrapper runs a service as a child of quipu run, so that its supervisor notices no difference. It needs Linux.
package wrapper
