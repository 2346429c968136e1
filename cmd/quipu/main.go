// Command quipu runs Quipu servers and their client and administration tools. See
// docs/reference/cli.md for its commands, configuration and exit codes.
package main

import (
	"os"

	"github.com/quipudb/quipu/internal/cli"
)

// version is set in release builds with -ldflags "-X main.version=...".
var version string

func main() { os.Exit(cli.Run(os.Args[1:], version)) }
