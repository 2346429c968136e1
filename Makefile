# Bare make prints help.
.DEFAULT_GOAL := help
-include .env
HTTP_PORT ?= 8080
RESP_PORT ?= 6380
PEER_PORT ?= 7380
DEBUG_PORT ?= 40000
DATA ?= data
LB ?= haproxy
STORE ?= raft
DETECT ?= membership
export HTTP_PORT RESP_PORT PEER_PORT DEBUG_PORT DATA LB STORE COUNTERS DETECT CASSANDRA_NODES
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo devel)

.PHONY: help build up down dev demo simulate log clean-data docker-up docker-down test test-short test-long test-matrix test-docker torture sim planted lint \
	bench bench-cluster bench-peers bench-rebuild bench-keyed bench-ids bench-scale bench-cassandra fuzz

help: ## Print this help
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "  make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## Build bin/quipu
	@go build -ldflags "-X main.version=$(VERSION)" -o bin/quipu ./cmd/quipu

up: build ## Run the whole system in the background: COUNTERS=3 nodes, STORE=raft|cassandra|bigtable, DETECT=membership|etcd|zookeeper, LB=haproxy|nginx|none
	@scripts/up.sh

down: ## Stop all that make up started; the data stays
	@scripts/down.sh

dev: ## Run a cluster in the foreground, rebuilt and restarted on each change, its first node under delve
	@scripts/dev.sh

demo: build ## Show in 20 seconds that nothing is lost or doubled: kill -9, dropped answers, retries
	@bin/quipu demo

simulate: SECONDS = 60
simulate: build ## Watch three nodes count on while they are killed, hung and cut off, for SECONDS=60
	@bin/quipu simulate --seconds $(SECONDS)

log: ## Follow the logs of all nodes
	@scripts/log.sh

clean-data: build ## Stop the cluster and remove its data (asks)
	@scripts/down.sh
	@printf 'Remove %s with all counters in it? [y/N] ' "$(DATA)"; read answer; [ "$$answer" = y ] && rm -rf "$(DATA)" && echo removed || echo kept

docker-up: ## The same cluster in containers (compose.yaml)
	@VERSION=$(VERSION) scripts/docker.sh up

docker-down: ## Stop the containers; their volumes stay
	@scripts/docker.sh down

test: ## Run all tests; installs Redis, its tests, Tcl, redis-py and strace as root or with INSTALL=1
	@scripts/test.sh

test-long: ## Write 100 million request ids into the window, and check them (4 GB of disk, about ten minutes)
	@go build -o bin/quipu ./cmd/quipu
	@go run ./bench/keyed -quipu bin/quipu -ids 100000000

test-matrix: ## Run what make test leaves out or makes smaller: whole systems, three Cassandras, servers that are killed or away (6 GB of memory)
	@scripts/install-test-deps.sh
	@QUIPU_MATRIX=1 go test -count=1 -timeout 1h -parallel 6 -run '^Test(Store|Replicated|KilledServer|Secured)$$' ./internal/store/tablestore/cassandrastore
	@QUIPU_MATRIX=1 go test -count=1 -timeout 1h -run '^Test(System|Cassandra.*|AllNodesAtOnce|Detection)$$' ./e2e

test-docker: ## Test image and compose.yaml with a Docker engine of its own (as root)
	@scripts/test-docker.sh

torture: ## Let FAULTS=100 faults loose on a loaded cluster of real processes (SEED=… chooses them; as root, with strace)
	@mkdir -p .run
	@QUIPU_FAULTS=$(or $(FAULTS),100) QUIPU_SEED=$(SEED) go test ./e2e -run '^TestTorture$$' -count=1 -timeout 0 -v -artifacts -outputdir $(abspath .run)

test-short: ## Run the quick tests
	@go test -short ./...

SECONDS ?= 120

sim: ## Run simulated clusters with faults for SECONDS=120; SEED=… tells the story of one
	@go test -c -o bin/sim.test ./internal/testutil/sim
	@cd internal/testutil/sim && if [ -n "$(SEED)" ]; then ../../bin/sim.test -test.run 'TestSeed$$' -seed $(SEED); \
		else ../../bin/sim.test -test.timeout 0 -test.run TestFresh -seconds $(SECONDS) $(if $(FIRST),-first $(FIRST)); fi

planted: ## Plant each known bug, and have the tests find it
	@go test -timeout 2h -v -run 'TestPlantedBugs$$' ./internal/store/tablestore/spread -planted all
	@go test -timeout 2h -v -run 'TestPlantedBugs$$' ./internal/testutil/sim -planted all

lint: ## gofmt, vet, staticcheck, go.mod
	@scripts/lint.sh

bench: ## Measure Quipu and Redis side by side (needs redis-server)
	@scripts/bench.sh

bench-cluster: ## Measure three nodes against one, and how long a failover takes
	@scripts/bench.sh -servers quipu,leader,follower
	@go run ./bench/failover -quipu bin/quipu

bench-peers: ## Measure three nodes against three of etcd and of NATS (builds them the first time)
	@go build -o bin/quipu ./cmd/quipu
	@go build -C bench/peers -o ../../bin/bench-peers .
	@bin/bench-peers

bench-rebuild: ## Measure an idle cluster, and what it costs the others to rebuild a node
	@go build -o bin/quipu ./cmd/quipu
	@go run ./bench/rebuild -quipu bin/quipu

bench-keyed: ## Measure what request ids cost, over the Redis protocol and HTTP
	@go build -o bin/quipu ./cmd/quipu
	@go run ./bench/keyed -quipu bin/quipu

bench-ids: ## Write 5 million request ids, more than the node remembers
	@go build -o bin/quipu ./cmd/quipu
	@go run ./bench/keyed -quipu bin/quipu -ids 5000000 -window 20s

bench-scale: ## Measure a node of 10 million counters (6 GB of disk, some minutes)
	@go build -o bin/quipu ./cmd/quipu
	@go run ./bench/scale -quipu bin/quipu

bench-cassandra: ## Measure counters in Cassandra against what one would write there by hand; SYNC=periodic|batch
	@go build -o bin/quipu ./cmd/quipu
	@go run ./bench/cassandra -quipu bin/quipu -sync $(or $(SYNC),periodic)

fuzz: ## Fuzz each decoder, and the ledger against the model, for FUZZ_TIME=10s each
	@scripts/fuzz.sh
