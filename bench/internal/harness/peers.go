package harness

import (
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// A Peer is another product, in the version that scripts/tool.sh pins. It is installed on first use.
type Peer struct {
	name string
	// locate returns the directory of the programs, and their version.
	locate func() (dir, version string)
}

// The peers that the scenarios compare Quipu with.
var (
	Redis    = newPeer("redis", "redis-server")
	Postgres = newPeer("postgresql", "postgres")
)

// usedPeers holds the version of each peer that the current scenario has used, by name.
var usedPeers struct {
	sync.Mutex
	versions map[string]string
}

func newPeer(name, server string) Peer {
	return Peer{name, sync.OnceValues(func() (dir, version string) {
		path := strings.TrimSpace(Run("scripts/tool.sh", server, "--print-path"))
		// Ask the program, because without micromamba the script finds whichever version is on the PATH.
		return filepath.Dir(path), regexp.MustCompile(`\d+(\.\d+)+`).FindString(Run(path, "--version"))
	})}
}

// Program returns the path of one of the peer's programs. The scenario's results will name the peer's version.
func (p Peer) Program(name string) string {
	dir, version := p.locate()
	usedPeers.Lock()
	defer usedPeers.Unlock()
	if usedPeers.versions == nil {
		usedPeers.versions = make(map[string]string)
	}
	usedPeers.versions[p.name] = version
	return filepath.Join(dir, name)
}

// reportPeers writes a line such as "redis: 8.8.0" for each peer that was used since the last call.
func reportPeers(w io.Writer) {
	usedPeers.Lock()
	defer usedPeers.Unlock()
	for _, name := range slices.Sorted(maps.Keys(usedPeers.versions)) {
		fmt.Fprintf(w, "%s: %s\n", name, usedPeers.versions[name])
	}
	clear(usedPeers.versions)
}
