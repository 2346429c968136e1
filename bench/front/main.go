// Command front is the service that a team would write instead of Quipu: counters with request IDs and sets of items,
// on Redis or PostgreSQL. It has Quipu's routes for them, so that the benchmarks can send both the same requests.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"net/http"
	"time"
)

const (
	// poolSize gives each connection of the benchmark a connection to the database.
	poolSize = 50
	// timeout limits the wait for a client, and for a replica of Redis.
	timeout = 30 * time.Second
)

func main() {
	listen := flag.String("http", "127.0.0.1:8080", "listen `address`")
	redisAddr := flag.String("redis", "", "`address` of Redis")
	replicas := flag.Int("redis-replicas", 0, "`number` of replicas that must sync a write before its response")
	postgresURL := flag.String("postgres", "", "`URL` of PostgreSQL, whose own settings decide whether it waits")
	flag.Parse()

	var s store
	var err error
	switch {
	case (*redisAddr == "") == (*postgresURL == ""):
		err = errors.New("set either -redis or -postgres")
	case *redisAddr != "":
		s, err = openRedis(context.Background(), *redisAddr, *replicas)
	default:
		s, err = openPostgres(context.Background(), *postgresURL)
	}
	if err != nil {
		log.Fatal(err)
	}
	server := http.Server{Addr: *listen, Handler: routes(s), ReadHeaderTimeout: timeout}
	log.Fatal(server.ListenAndServe())
}
