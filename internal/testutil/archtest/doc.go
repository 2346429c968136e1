// Package archtest contains tests of the repository's structure: package layers, file sizes, the
// dependencies of the binary, the links in the documentation, and that the files of releases never change.
package archtest
