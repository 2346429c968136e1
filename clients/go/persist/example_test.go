package persist_test

import (
	"log"
	"net/http"
	"os"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist"
)

func Example() {
	requests := persist.NewCounterVec(prometheus.CounterOpts{Name: "http_requests_total"}, []string{"code"})

	quipu, err := client.New(client.Config{Servers: []string{"127.0.0.1:8080"}})
	if err != nil {
		log.Fatal(err)
	}
	metrics, err := persist.Start(persist.Config{
		Client: quipu, Service: "shop", Node: os.Getenv("HOSTNAME"), Dir: "/var/lib/shop",
	})
	if err != nil {
		log.Fatal(err)
	}
	defer metrics.Close()

	http.Handle("/metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	http.Handle("/", promhttp.InstrumentHandlerCounter(requests, http.NotFoundHandler()))
	log.Print(http.ListenAndServe("127.0.0.1:8000", nil))
}
