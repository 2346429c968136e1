// Command importer measures quipu import on a combined log that arrives as a file, compressed with gzip, or
// through a pipe. It prints one JSON line per binary and input, with the medians of all rounds.
//
// Each import goes to a new node, and its counts are verified. With -baseline, each round also runs another
// build on the uncompressed inputs, so that both builds see the same machine load.
//
//	go run ./bench/importer -quipu bin/quipu [-baseline other/quipu] [-copies 50] [-rounds 5]
package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/client"
)

// variant is one combination of a binary and an input, with a measurement for each round.
type variant struct {
	binary, input                 string
	seconds, importerCPU, nodeCPU []float64
}

func main() {
	quipu := flag.String("quipu", "bin/quipu", "the quipu binary")
	baseline := flag.String("baseline", "", "another quipu binary to compare with")
	sample := flag.String("log", "internal/tool/accesslog/testdata/apache_access.log.gz", "a gzip file with one request per line")
	copies := flag.Int("copies", 50, "number of times that the log is repeated")
	rounds := flag.Int("rounds", 5, "number of imports of each input")
	flag.Parse()
	variants := []*variant{{binary: *quipu, input: "file"}, {binary: *quipu, input: "gzip"}, {binary: *quipu, input: "pipe"}}
	if *baseline != "" {
		variants = append(variants, &variant{binary: *baseline, input: "file"}, &variant{binary: *baseline, input: "pipe"})
	}
	measure.Main("importer", func(ctx context.Context) error {
		return measure.InDir("", func(dir string) error {
			lines, err := writeLogs(dir, *sample, *copies)
			if err != nil {
				return err
			}
			for range *rounds {
				for _, v := range variants {
					if err := v.run(ctx, dir, lines); err != nil {
						return fmt.Errorf("%s, %s: %w", v.binary, v.input, err)
					}
				}
			}
			for _, v := range variants {
				measure.Print("importer", measure.Row{
					"binary": v.binary, "input": v.input, "lines": lines, "linesPerSecond": int(float64(lines) / measure.Median(v.seconds)),
					"importerCPUSeconds": measure.Median(v.importerCPU), "nodeCPUSeconds": measure.Median(v.nodeCPU),
				})
			}
			return nil
		})
	})
}

// writeLogs writes the repeated sample to dir/file and dir/gzip, and returns the number of lines.
func writeLogs(dir, sample string, copies int) (int64, error) {
	compressed, err := os.ReadFile(sample)
	if err != nil {
		return 0, err
	}
	compressed = bytes.Repeat(compressed, copies)
	r, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return 0, err
	}
	log, err := io.ReadAll(r)
	for name, data := range map[string][]byte{"file": log, "gzip": compressed} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), data, 0o644))
	}
	return int64(bytes.Count(log, []byte{'\n'})), err
}

func (v *variant) run(ctx context.Context, dir string, lines int64) error {
	nodeDir, err := os.MkdirTemp(dir, "node")
	if err != nil {
		return err
	}
	defer os.RemoveAll(nodeDir)
	node, err := measure.StartNode(ctx, v.binary, nodeDir)
	if err != nil {
		return err
	}
	defer node.Stop()

	cmd := exec.CommandContext(ctx, v.binary, "import", "--server", "http://"+node.HTTP, filepath.Join(dir, v.input))
	if v.input == "pipe" {
		f, err := os.Open(filepath.Join(dir, "file"))
		if err != nil {
			return err
		}
		defer f.Close()
		cmd = exec.CommandContext(ctx, v.binary, "import", "--server", "http://"+node.HTTP, "--source", "pipe", "-")
		cmd.Stdin = io.MultiReader(f) // not an *os.File, so exec creates a pipe
	}
	start, nodeCPU := time.Now(), node.CPUSeconds()
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	v.seconds = append(v.seconds, time.Since(start).Seconds())
	v.importerCPU = append(v.importerCPU, (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds())
	v.nodeCPU = append(v.nodeCPU, node.CPUSeconds()-nodeCPU)

	c, err := client.New(client.Config{Servers: []string{node.HTTP}})
	if err != nil {
		return err
	}
	defer c.CloseIdle()
	got, err := c.Get(ctx, "requests")
	if err == nil && got != lines {
		err = fmt.Errorf("counted %d requests, want %d", got, lines)
	}
	return err
}
