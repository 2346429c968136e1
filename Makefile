.DEFAULT_GOAL := help
-include $(shell test -f .env && echo .env)
HTTP_PORT ?= 8080
RESP_PORT ?= 6380
GRPC_PORT ?= 4317
PEER_PORT ?= 7380
DEBUG_PORT ?= 40000
DATA ?= data
LB ?= haproxy
STORE ?= raft
DETECT ?= membership
export HTTP_PORT RESP_PORT GRPC_PORT PEER_PORT DEBUG_PORT DATA LB STORE COUNTERS DETECT CASSANDRA_NODES
# The QUIPU_ variables in .env configure the local cluster, but not the nodes that tests start.
NODE_SETTINGS := $(shell grep -so '^ *QUIPU_[A-Z_]*' .env)
$(foreach name,$(NODE_SETTINGS),$(eval up dev: export $(name) := $$(strip $$($(name)))))
# With CDPATH, the cd at the start of a script would print the directory.
unexport CDPATH
BINARY := bin/quipu
VERSION := $(shell CDPATH= scripts/version.sh)
GO_LDFLAGS := -s -w -X main.version=$(VERSION)

# These tags leave out unused parts of dependencies: Bigtable's DirectPath, the validators of Envoy's
# messages, and gRPC's tracing pages.
TAGS := disable_grpc_modules,disable_pgv,grpcnotrace
# All targets compile with the settings of a release, so that each reuses what the others have compiled.
# The binary is stripped, so it needs no DWARF data. make lint runs vet.
export CGO_ENABLED := 0
export GOFLAGS := $(shell go env GOFLAGS 2>/dev/null) -tags=$(TAGS) -trimpath -gcflags=all=-dwarf=false -vet=off

# The Go client and package persist are modules of their own, so ./... omits them.
CLIENT := github.com/quipudb/quipu/clients/go
ALL_PACKAGES := ./... $(CLIENT)/...

# The race detector makes tests about six times slower, so CI omits these packages. long-race omits only sim.
# - The simulation, Lua scripts, backup files and archtest run on one goroutine at a time.
# - ledger, wal, shard, otlp, usage and traffic have long, mostly sequential tests. The stores and httpapi use them
#   concurrently.
# - The tests of cli and accesslog start many whole nodes, which the tests of package node cover.
RACE_EXCLUDED := testutil/sim api/respapi/script ledger/backupfile testutil/archtest \
	ledger raftstore/wal tablestore/shard metering/otlp metering/usage metering/traffic cli tool/accesslog
# For the same reason, CI skips the tests that fill a store to its limits, or that crash it at each step in turn.
RACE_SKIPPED := ^Test(LargeLog|LargePipe|LongPipe|CostOf|FileGrows|ChurnKeeps|CrashDuring|FailureAtEveryStep|RestoreWithFaults)
RACE_PACKAGES = $(CLIENT)/... $(filter-out $(addprefix %/internal/,$(RACE_EXCLUDED)),$(shell go list ./internal/...))

# The integration tier has each package with such tests.
INTEGRATION_FILES = $(shell grep -rlP --include='*_test.go' '^//go:build integration(?!.*long)' ./e2e ./bench ./internal)
# The slowest packages are named first, so that they start first.
E2E_PACKAGES := ./e2e/telemetry ./e2e/clients ./e2e/faults ./e2e/databases ./e2e/upgrade ./e2e/deployment
COMPONENT_PACKAGES = $(filter-out ./e2e/%,$(sort $(dir $(INTEGRATION_FILES))))
INTEGRATION_PACKAGES = $(E2E_PACKAGES) $(sort $(dir $(INTEGRATION_FILES)))
# Select the tests by name, because those packages also have tests that make test has already run.
INTEGRATION_TESTS = ^($(shell grep -ohP '^func \K(Test|Fuzz|Example)\w*' $(INTEGRATION_FILES) | sort -u | paste -sd'|'))$$
LONG_ONLY_TESTS = $(shell grep '^Test' scripts/long-only.txt | sed 's/$$/$$/' | paste -sd'|')
# These tests require that no request fails under the default timeouts, which a starved machine would exceed.
# They therefore run one at a time, with no other test beside them.
SOLO_TESTS := TestSystem$$|TestBalancerHidesFailuresFromItems$$

LINT_TARGETS := lint-go lint-python lint-javascript lint-shell

include scripts/long.mk

.PHONY: help build install release store-release docs version image-files up down log dev example simulate clean-data docker-up docker-down \
	test test-integration test-long lint pins vulncheck test-servers test-solo test-race test-docker sim torture mutants fuzz \
	bench bench-record $(LINT_TARGETS) $(LONG_TARGETS)

help:
	@awk -F':.*## ' '/^##@/{print substr($$0, 5) ":"} /^[a-z-]+:.*## /{printf "  make %-18s %s\n", $$1, $$2}' Makefile

##@ Run

build: ## Build bin/quipu
	@echo "building $(BINARY)$(if $(wildcard $(BINARY)),, (the first build takes a few minutes))" >&2
	@go build -ldflags "$(GO_LDFLAGS)" -o $(BINARY) ./cmd/quipu

install: ## Install quipu in Go's bin directory (~/go/bin, or GOBIN)
	@go install -ldflags "$(GO_LDFLAGS)" ./cmd/quipu
	@go list -f 'installed {{.Target}}' ./cmd/quipu

release: ## Build archives for Linux and macOS, and the Python and npm packages, into dist/
	@scripts/release.sh $(VERSION)

store-release: ## Write the files of a new release, which later builds must read (RELEASE=X.Y.Z; needs root)
	@scripts/store-release.sh "$(RELEASE)" -tags $(TAGS),integration

docs: ## Build the documentation site into site/, and check its links (needs Python)
	@scripts/python.sh scripts/requirements.txt scripts/docs/build_site.py

version:
	@echo $(VERSION)

# The files that the Dockerfile copies into the image.
image-files:
	@mkdir -p bin/image/data bin/image/licenses
	@GOOS=linux $(MAKE) --no-print-directory build BINARY=bin/image/quipu
	@install -m 644 /etc/ssl/certs/ca-certificates.crt bin/image
	@install -m 644 LICENSE bin/image/licenses
	@scripts/licenses.sh linux/$$(go env GOARCH) >bin/image/licenses/THIRD_PARTY_LICENSES

up: build ## Start a local cluster (COUNTERS=3 STORE=raft DETECT=membership LB=haproxy)
	@scripts/up.sh

down: ## Stop the local cluster and keep its data
	@scripts/down.sh

log: ## Follow the logs of the local cluster
	@scripts/log.sh

dev: ## Run a cluster under Delve, and rebuild it when the source changes
	@scripts/dev.sh

example: build ## Run a Go and a Python service with a cluster, traffic and Prometheus
	@examples/run.sh

simulate: build ## Watch a cluster count exactly through crashes and partitions (SECONDS=60)
	@bin/quipu simulate --seconds $(or $(SECONDS),60)

clean-data: build ## Stop the local cluster and delete its data, after confirmation
	@scripts/down.sh
	@printf 'Delete %s and all its counters? [y/N] ' "$(DATA)"; read reply; \
		[ "$$reply" = y ] && rm -rf "$(DATA)" && echo deleted || echo "not deleted"

docker-up: ## Start a cluster in containers (compose.yaml)
	@scripts/docker.sh up

docker-down: ## Stop the containers and keep their volumes
	@scripts/docker.sh down

##@ Test

test: ## Check every package quickly, or those in ARGS (needs only Go)
	go test -tags $(TAGS),invariants -short -timeout 30m \
		$(if $(ARGS),$(patsubst ./clients/go/...,$(CLIENT)/...,$(patsubst ./...,$(ALL_PACKAGES),$(ARGS))),$(ALL_PACKAGES))

test-integration: test-servers ## Run the slow tests: test-servers, -race, -docker and -solo (needs root; installs packages)
	@$(MAKE) --no-print-directory --jobs 2 --output-sync test-race test-docker
	@$(MAKE) --no-print-directory test-solo

test-long: ## Run every long target in turn (needs root; takes about eight hours)
	@$(MAKE) --no-print-directory --keep-going --jobs 1 $(LONG_TARGETS)

lint: ## Run all linters and type checkers, or one part: lint-go, lint-python, lint-javascript, lint-shell
	@$(MAKE) --no-print-directory --keep-going --jobs 2 $(LINT_TARGETS)

$(LINT_TARGETS): lint-%:
	@scripts/lint.sh $*

pins: ## Make go.mod require the current Go libraries, and tidy all modules
	@scripts/pins.sh renew

vulncheck: ## Look for known vulnerabilities in the server and the Go client (needs the internet)
	go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 -tags $(TAGS) ./cmd/quipu $(CLIENT)/...

test-servers: build ## Run the tests with real servers and clients (needs root)
	@scripts/test-integration.sh -tags $(TAGS),integration -timeout 40m \
		-run '$(INTEGRATION_TESTS)' -skip '$(LONG_ONLY_TESTS)|$(SOLO_TESTS)' $(INTEGRATION_PACKAGES)

test-solo: ## Run the tests with real servers that need an idle machine (needs root)
	@scripts/test-integration.sh -tags $(TAGS),integration -timeout 20m -p 1 -run '$(SOLO_TESTS)' \
		./e2e/databases ./e2e/deployment

test-race: ## Run the concurrent packages under the race detector (needs a C compiler)
	CGO_ENABLED=1 go test -race -tags $(TAGS),invariants -short -skip '$(RACE_SKIPPED)' -timeout 15m $(ARGS) $(RACE_PACKAGES)

test-docker: ## Test the image and compose.yaml (needs root)
	@scripts/test-docker.sh

test-kubernetes: ## Follow the Kubernetes guide on a real cluster, under load (needs root)
	scripts/kubernetes.sh go test -tags $(TAGS),kubernetes -v -count=1 -timeout 1h $(ARGS) ./e2e/kubernetes

sim: ## Run the deterministic simulation (SECONDS=120), or trace one run (SEED=n)
	@go test -C internal/testutil/sim -tags $(TAGS),invariants,long -timeout 0 \
		$(if $(SEED),-run 'TestSeed$$' -seed $(SEED),-run TestRandomSeeds -seconds $(or $(SECONDS),120) $(FIRST:%=-first %) $(LAST:%=-last %))

torture: ## Inject faults into a cluster of real processes (FAULTS=100, SEED=n; needs root)
	@QUIPU_FAULTS=$(or $(FAULTS),100) QUIPU_SEED=$(SEED) scripts/test-integration.sh \
		-tags $(TAGS),integration -timeout 0 -run '^TestTorture$$' -artifacts -outputdir $(abspath .run) ./e2e/faults

soak: ## Load three nodes on three Cassandra servers (DURATION=30m, RATE=2000 writes per second)
	@mkdir -p .run
	@QUIPU_SOAK_DURATION=$(DURATION) QUIPU_SOAK_RATE=$(RATE) go test -tags $(TAGS),integration,long -v -count=1 \
		-timeout 0 -run '^TestSoak$$' -artifacts -outputdir $(abspath .run) ./e2e/soak

aging: ## Run all features with faults for a simulated year
	go test -tags $(TAGS),integration,long -v -count=1 -timeout 2h -run '^TestAging$$' ./e2e/soak

mutants: long-mutants-raft long-mutants-table long-mutants-stored ## Check that the tests catch each known bug (needs root)

fuzz: ## Run every fuzz target (FUZZ_TIME=10s each)
	@scripts/fuzz.sh

##@ Benchmark

bench: build ## Run benchmark scenarios (ARGS="-baseline old/quipu incr"), or list them
	@go run ./bench $(ARGS)

bench-record: build ## Run all benchmarks and update their tables in the docs (needs root; takes about 95 minutes)
	go run ./bench -record all
	go run ./bench -tables
