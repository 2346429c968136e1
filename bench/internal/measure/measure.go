// Package measure contains the code shared by the benchmark programs: starting servers, recording
// latencies, printing results as JSON lines and reading back counts. CPU and memory readings come from
// /proc, so they are available only on Linux.
package measure

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
)

// Main calls run with a context that SIGINT or SIGTERM cancels, and exits with status 1 if run fails.
func Main(name string, run func(ctx context.Context) error) {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	cancel()
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		os.Exit(1)
	}
}

// InDir calls run with path, or with a temporary directory if path is empty. It removes the temporary
// directory afterward.
func InDir(path string, run func(dir string) error) error {
	if path != "" {
		return run(path)
	}
	dir, err := os.MkdirTemp("", "quipu-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	return run(dir)
}

// Sleep waits for d or until ctx is done.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// Row is one result.
type Row map[string]any

// Print prints a result as a line of JSON.
func Print(bench string, row Row) {
	row["bench"] = bench
	line, _ := json.Marshal(row)
	fmt.Println(string(line))
}

// Median returns the median of values (the upper one for an even count), or 0 if values is empty.
func Median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// Total returns the sum of all counters on the RESP server at addr.
func Total(ctx context.Context, addr string) (int64, error) {
	return TotalWith(ctx, &redis.Options{Addr: addr, MaxRetries: -1, ReadTimeout: time.Minute})
}

// TotalWith is like Total, for a server that needs further options, such as a password.
func TotalWith(ctx context.Context, options *redis.Options) (int64, error) {
	client := redis.NewClient(options)
	defer client.Close()
	total, cursor := int64(0), uint64(0)
	for {
		keys, next, err := client.Scan(ctx, cursor, "*", 1000).Result()
		if err != nil {
			return 0, fmt.Errorf("scan: %w", err)
		}
		for chunk := range slices.Chunk(keys, 1000) {
			values, err := client.MGet(ctx, chunk...).Result()
			if err != nil {
				return 0, fmt.Errorf("mget: %w", err)
			}
			for _, v := range values {
				text, _ := v.(string)
				n, _ := strconv.ParseInt(text, 10, 64)
				total += n
			}
		}
		if next == 0 {
			return total, nil
		}
		cursor = next
	}
}
