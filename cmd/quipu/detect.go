package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/quipudb/quipu/internal/lease/detection"
)

// detectFlags say what detects that a node has failed; a node and whoever watches it
// have the same.
type detectFlags struct {
	Detect          string        `help:"What detects that a node has failed: membership (the other nodes), etcd or zookeeper. Counting never waits for it." env:"QUIPU_DETECT" enum:"membership,etcd,zookeeper" default:"membership"`
	DetectEndpoints []string      `help:"Servers of etcd or ZooKeeper, comma-separated." env:"QUIPU_DETECT_ENDPOINTS" placeholder:"ADDR"`
	DetectCA        string        `name:"detect-ca" help:"Connect to them by TLS: the certificate that signs theirs (PEM)." env:"QUIPU_DETECT_CA" type:"existingfile" placeholder:"FILE"`
	DetectCert      string        `help:"This node's certificate, if they want one." env:"QUIPU_DETECT_CERT" type:"existingfile" placeholder:"FILE"`
	DetectKey       string        `help:"Its key." env:"QUIPU_DETECT_KEY" type:"existingfile" placeholder:"FILE"`
	LeaseTTL        time.Duration `name:"lease-ttl" help:"A node that etcd or ZooKeeper has not heard for this time has lost its lease." env:"QUIPU_LEASE_TTL" default:"5s"`
}

func (f *detectFlags) config() (detection.Config, error) {
	var files files
	c := detection.Config{
		By: f.Detect, Endpoints: f.DetectEndpoints, TTL: f.LeaseTTL,
		CA: files.read(f.DetectCA), Certificate: files.read(f.DetectCert), Key: files.read(f.DetectKey),
	}
	return c, errors.Join(files.errs...)
}

// files reads some, and gathers what went wrong.
type files struct{ errs []error }

func (f *files) read(path string) []byte {
	data, err := contents(path)
	f.errs = append(f.errs, err)
	return data
}

// contents returns what a file of a certificate or secret holds, nil if none was named. An empty
// one would be taken for none as well, and what it is to protect go unprotected.
func contents(path string) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	data, err := os.ReadFile(path)
	if err == nil && len(bytes.TrimSpace(data)) == 0 {
		err = fmt.Errorf("%s is empty", path)
	}
	return data, err
}

// args are the flags as another command line has them.
func (f *detectFlags) args() []string {
	args := []string{"--detect", f.Detect, "--lease-ttl", f.LeaseTTL.String()}
	for _, e := range f.DetectEndpoints {
		args = append(args, "--detect-endpoints", e)
	}
	for _, file := range [][2]string{{"--detect-ca", f.DetectCA}, {"--detect-cert", f.DetectCert}, {"--detect-key", f.DetectKey}} {
		if file[1] != "" {
			args = append(args, file[:]...)
		}
	}
	return args
}
