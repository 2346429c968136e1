// Command webservice is a small shop whose Prometheus metrics survive its crashes, through package persist.
// See examples/README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist"
)

var (
	servers = flag.String("server", "127.0.0.1:8080", "Quipu's `addresses`, separated by commas")
	node    = flag.String("node", "", "a `name` that this replica keeps across restarts (default: none)")
	dir     = flag.String("dir", "data-example/metrics", "the `directory` for the metrics files")
	listen  = flag.String("listen", "127.0.0.1:8101", "HTTP `address`")
)

// Without Quipu, these would come from promauto.
var (
	requests = persist.NewCounterVec(prometheus.CounterOpts{
		Name: "http_requests_total", Help: "Requests that were answered.",
	}, []string{"handler", "method", "code"})
	durations = persist.NewHistogramVec(prometheus.HistogramOpts{
		Name: "http_request_duration_seconds", Help: "Time to answer a request.",
	}, []string{"handler", "method", "code"})
	orders = persist.NewCounterVec(prometheus.CounterOpts{
		Name: "shop_orders_total", Help: "Orders that were paid.",
	}, []string{"product"})
	revenue = persist.NewCounterVec(prometheus.CounterOpts{
		Name: "shop_revenue_total", Help: "Sum of the prices of those orders.",
	}, []string{"product"})
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	quipu, err := client.New(client.Config{Servers: strings.Split(*servers, ",")})
	if err != nil {
		return err
	}
	metrics, err := persist.Start(persist.Config{Client: quipu, Service: "shop", Node: *node, Dir: *dir})
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.Handle("GET /{$}", instrument("/", welcome))
	mux.Handle("GET /prices/{product}", instrument("/prices/{product}", showPrice))
	mux.Handle("POST /orders/{product}", instrument("/orders/{product}", order))
	server := &http.Server{Addr: *listen, Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err = <-failed:
	case <-ctx.Done():
	}

	// Finish the requests first, so that the last export includes them.
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()
	return errors.Join(err, server.Shutdown(ctx), metrics.Close())
}

// instrument records the duration and the status of each request, with client_golang's middleware.
func instrument(route string, handler http.HandlerFunc) http.Handler {
	labels := prometheus.Labels{"handler": route}
	return promhttp.InstrumentHandlerCounter(requests.MustCurryWith(labels),
		promhttp.InstrumentHandlerDuration(durations.MustCurryWith(labels), handler))
}

var prices = map[string]float64{"coffee": 3.5, "tea": 2.25}

func welcome(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "We sell coffee and tea.") }

func showPrice(w http.ResponseWriter, r *http.Request) {
	price, ok := prices[r.PathValue("product")]
	if !ok {
		http.NotFound(w, r)
		return
	}
	fmt.Fprintf(w, "%.2f\n", price)
}

// order sells a product. It takes up to 50 ms, and one payment in twenty fails.
func order(w http.ResponseWriter, r *http.Request) {
	product := r.PathValue("product")
	price, ok := prices[product]
	if !ok {
		http.NotFound(w, r)
		return
	}
	time.Sleep(rand.N(50 * time.Millisecond))
	if rand.N(20) == 0 {
		http.Error(w, "payment failed", http.StatusInternalServerError)
		return
	}
	orders.WithLabelValues(product).Inc()
	revenue.WithLabelValues(product).Add(price)
	fmt.Fprintf(w, "%s: %.2f\n", product, price)
}
