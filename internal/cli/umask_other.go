//go:build !unix

package cli

func makeNewFilesPrivate() {}
