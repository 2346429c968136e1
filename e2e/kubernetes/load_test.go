//go:build kubernetes

package kubernetes

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/network/tlsconfig"
)

const loadCounter = "load"

// load increments one counter through the Service, and remembers the request ID of each increment.
type load struct {
	*operator
	client *client.Client

	mu      sync.Mutex
	ids     []string
	slowest time.Duration
}

func (o *operator) newLoad() *load {
	o.t.Helper()
	ca, _ := os.ReadFile(filepath.Join(o.dir, "ca.crt"))
	tlsConfig, err := tlsconfig.Client(ca, nil, nil)
	if err != nil {
		o.t.Fatal(err)
	}
	tlsConfig.ServerName = serviceHost
	cl, err := client.New(client.Config{
		Servers: []string{o.run("kubectl get service quipu -o jsonpath={.spec.clusterIP}") + ":8080"},
		Token:   o.run("cat root.token"), TLS: tlsConfig,
		Timeout: 2 * waitTimeout, // a move pauses writes for several scripts
	})
	if err != nil {
		o.t.Fatal(err)
	}
	return &load{operator: o, client: cl}
}

func addOp(id string) client.Op {
	return client.Op{Kind: client.KindAdd, Name: loadCounter, Value: quipu.Int(1), ID: id}
}

// add increments the counter. The client retries until that succeeds.
func (l *load) add(ctx context.Context) error {
	id, start := l.client.NewID(), time.Now()
	_, err := l.client.Do(ctx, addOp(id))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ids, l.slowest = append(l.ids, id), max(l.slowest, time.Since(start))
	return err
}

// during runs a step while eight clients write, and then checks the count.
func (l *load) during(name string, step func()) {
	l.t.Helper()
	start := time.Now()
	l.slowest = 0
	running, stop := context.WithCancel(l.t.Context())
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			for running.Err() == nil {
				if err := l.add(l.t.Context()); err != nil {
					l.t.Errorf("%s: %v", name, err)
					return
				}
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	l.t.Cleanup(clients.Wait) // in case step ends the test
	step()
	stop()
	clients.Wait()
	l.check(len(l.ids))
	l.t.Logf("%s: took %.0f s, slowest write %.1f s, count %d",
		name, time.Since(start).Seconds(), l.slowest.Seconds(), len(l.ids))
}

func (l *load) check(want int) {
	l.t.Helper()
	if got, err := l.client.Get(l.t.Context(), loadCounter); err != nil || got != int64(want) || want == 0 {
		l.t.Fatalf("got count %d and error %v, want %d", got, err, want)
	}
}

// checkResend sends every increment again, and checks that each has then counted once.
func (l *load) checkResend() {
	l.t.Helper()
	for ids := range slices.Chunk(l.ids, 1000) {
		var ops []client.Op
		for _, id := range ids {
			ops = append(ops, addOp(id))
		}
		if _, err := l.client.Batch(l.t.Context(), ops); err != nil {
			l.t.Fatal(err)
		}
	}
	l.check(len(l.ids))
}

// checkRestore takes a scheduled backup, writes more, and calls restore. The count must then be that of the backup.
func (l *load) checkRestore(restore func()) {
	l.t.Helper()
	l.takeScheduledBackup()
	inBackup := len(l.ids)
	for range 100 {
		if err := l.add(l.t.Context()); err != nil {
			l.t.Fatal(err)
		}
	}
	restore()
	l.check(inBackup)
	l.checkResend()
}

// checkCountInPod checks the count without the Service, whose address changes with each installation.
func (l *load) checkCountInPod() {
	l.t.Helper()
	got := l.run("kubectl exec -i quipu-0 -- /quipu get load --token-file /dev/stdin <root.token")
	if got != fmt.Sprint(len(l.ids)) {
		l.t.Errorf("got count %s, want %d", got, len(l.ids))
	}
}
