package main

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/node"
	"github.com/quipudb/quipu/internal/store/raftstore"
)

// clusterFlags say how a node reaches others.
type clusterFlags struct {
	Peer           string        `help:"Address for the other nodes of a cluster; without it the node is alone." env:"QUIPU_PEER" placeholder:"ADDR"`
	Join           []string      `help:"Addresses (--peer) of other nodes, comma-separated: with an empty data folder the node joins their cluster." env:"QUIPU_JOIN" placeholder:"ADDR"`
	Bootstrap      bool          `help:"With an empty data folder, found a cluster if every node of --join says that it belongs to none. Give it to one node." env:"QUIPU_BOOTSTRAP"`
	AdvertisePeer  string        `help:"What other nodes connect to, if not --peer." env:"QUIPU_ADVERTISE_PEER" placeholder:"ADDR"`
	AdvertiseHTTP  string        `name:"advertise-http" help:"What lists of nodes show for --http." env:"QUIPU_ADVERTISE_HTTP" placeholder:"ADDR"`
	AdvertiseRESP  string        `name:"advertise-resp" help:"What lists of nodes show for --resp." env:"QUIPU_ADVERTISE_RESP" placeholder:"ADDR"`
	PeerToken      string        `help:"A secret that all nodes of the cluster know, 16 characters or more; better in the environment than on the command line." env:"QUIPU_PEER_TOKEN" placeholder:"TOKEN"`
	PeerTokenFile  string        `help:"File that holds it." env:"QUIPU_PEER_TOKEN_FILE" type:"existingfile" placeholder:"FILE"`
	PeerCA         string        `name:"peer-ca" help:"Mutual TLS between nodes: the certificate that signs theirs (PEM)." env:"QUIPU_PEER_CA" type:"existingfile" placeholder:"FILE"`
	PeerCert       string        `help:"This node's certificate." env:"QUIPU_PEER_CERT" type:"existingfile" placeholder:"FILE"`
	PeerKey        string        `help:"Its key." env:"QUIPU_PEER_KEY" type:"existingfile" placeholder:"FILE"`
	HealthInterval time.Duration `help:"A node that was not heard for this time is marked dead." env:"QUIPU_HEALTH_INTERVAL" default:"10s"`
	DeadAfter      int           `help:"After so many further intervals it loses its vote, if a majority is left; it joins again by itself when it returns." env:"QUIPU_DEAD_AFTER" default:"4"`
}

func (f *clusterFlags) config() (node.Cluster, error) {
	c := node.Cluster{
		Peers: peer.Config{Listen: f.Peer, Token: f.PeerToken}, Join: f.Join, Bootstrap: f.Bootstrap,
		AdvertisePeer: f.AdvertisePeer, AdvertiseHTTP: f.AdvertiseHTTP, AdvertiseRESP: f.AdvertiseRESP,
	}
	var files files
	if f.PeerTokenFile != "" {
		if f.PeerToken != "" {
			files.errs = append(files.errs, errors.New("give --peer-token or --peer-token-file, not both"))
		}
		c.Peers.Token = strings.TrimSpace(string(files.read(f.PeerTokenFile)))
	}
	c.Peers.CA, c.Peers.Certificate, c.Peers.Key = files.read(f.PeerCA), files.read(f.PeerCert), files.read(f.PeerKey)
	return c, errors.Join(files.errs...)
}

// explainFailure gives an error that a restart would not mend its exit code.
func explainFailure(err error) error {
	err = fmt.Errorf("the node can't go on: %w", err)
	for _, lasting := range []error{raftstore.ErrCopy, raftstore.ErrRemoved, raftstore.ErrRefused, node.ErrConfig} {
		if errors.Is(err, lasting) {
			return &exitError{exitForGood, err}
		}
	}
	if errors.Is(err, raftstore.ErrDamaged) {
		return &exitError{exitDamage, err}
	}
	return err
}
