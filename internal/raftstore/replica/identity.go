package replica

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"

	"github.com/quipudb/quipu/internal/raftstore/datadir"
)

// Identity identifies a cluster and a member of it. Open uses it only to initialize an empty data
// directory. In that case, the zero value makes Open bootstrap a new cluster.
type Identity struct {
	Cluster datadir.ID
	ID      uint64 // raft ID
}

// BootstrapID is the raft ID of the node that bootstraps a cluster.
const BootstrapID = 1

// BootstrapIdentity returns the Identity of the first member of a new cluster.
func BootstrapIdentity() Identity { return Identity{datadir.NewID(), BootstrapID} }

// CheckExpectedCluster returns an error if the node would end up in a cluster other than
// cfg.ExpectedCluster. joining is the cluster that the node enters if its data directory is empty,
// or zero for a new one. Call it before datadir.Open, which modifies the directory.
func CheckExpectedCluster(cfg *Config, joining datadir.ID) error {
	expected := cfg.ExpectedCluster
	if expected == (datadir.ID{}) {
		return nil
	}
	node, err := datadir.Read(cfg.FS, cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return WrapStartupError(cfg, err)
	}
	if found := cmp.Or(node.Cluster, node.RepairCluster); found != (datadir.ID{}) && found != expected {
		return fmt.Errorf("%w: data directory %s belongs to cluster %s, but --expected-cluster is %s; "+
			"check which is the current one", ErrRejected, cfg.Dir, found, expected)
	}
	if hasData := node.Ready && !node.Leaving; !hasData && joining != expected {
		return fmt.Errorf("%w: data directory %s has no data of the expected cluster %s; "+
			"check --data and --join, or restore a backup if all data is lost",
			ErrRejected, cfg.Dir, expected)
	}
	return nil
}
