// Package archtest contains tests of the repository's structure: package layers, file sizes, the
// dependencies of the binary and the links in the documentation.
package archtest
