# The long-* targets, which the Makefile includes. docs/internals/testing.md describes them.

FUZZ_TARGETS := long-fuzz-api long-fuzz-metering long-fuzz-peers long-fuzz-values long-fuzz-ledger long-fuzz-quotas
E2E_TARGETS := long-process long-faults long-databases long-clients long-telemetry long-deployment long-upgrade
# The parts of make test-long. Each finishes within an hour on two cores.
LONG_TARGETS := long-packages $(E2E_TARGETS) long-middleware long-balancers long-race long-mutants-raft \
	long-mutants-table long-mutants-stored $(FUZZ_TARGETS) long-ids long-release aging soak long-postgres \
	test-kubernetes
LONG_TEST := scripts/test-integration.sh -tags $(TAGS),integration,long -timeout 90m

# The scheduled workflow runs each of these as a job.
.PHONY: list-long
list-long:
	@echo $(LONG_TARGETS)

long-packages:
	$(LONG_TEST) -skip '^TestMutants$$' $$(go list $(ALL_PACKAGES) | grep -v /e2e)

$(E2E_TARGETS): long-%:
	$(LONG_TEST) -skip '^TestMutants$$|^TestMiddleware' ./e2e/$*

long-middleware:
	$(LONG_TEST) -run '^TestMiddleware' ./e2e/telemetry

# The other targets use the load balancers of Debian 12.
long-balancers: DEPLOYMENT := Balancer|HAProxy|StreamModule|SecureCluster
long-balancers: SPLITS := FirstNodeLosesDisk|OldNodesReturn|SwapAddress|OtherCluster|NewClusterID
long-balancers:
	scripts/newest-balancers.sh $(LONG_TEST) ./internal/balancer
	scripts/newest-balancers.sh $(LONG_TEST) -run '$(DEPLOYMENT)|$(SPLITS)|Dashboard$$/no_quorum' \
		./e2e/deployment ./e2e/faults ./e2e/telemetry

long-postgres:
	$(LONG_TEST) -run '^TestPostgresSoak$$' ./e2e/soak

long-race:
	@$(MAKE) --no-print-directory test-race RACE_EXCLUDED=testutil/sim RACE_SKIPPED= ARGS="-count=1 -timeout 1h"

long-mutants-raft: MUTATED := ./internal/testutil/sim ./internal/ledger/... ./internal/raftstore/... ./internal/metering/usage \
	./internal/metering/quota ./spec ./internal/testutil/persisttest
long-mutants-table: MUTATED := ./internal/tablestore/...
long-mutants-raft long-mutants-table:
	go test -tags $(TAGS),long -v -count=1 -timeout 90m -run '^TestMutants$$' $(MUTATED)

long-mutants-stored:
	$(LONG_TEST) -run '^TestMutants$$' ./e2e/upgrade

FUZZED_api := ./internal/api/...
FUZZED_metering := ./internal/metering/... ./internal/tool/...
FUZZED_peers := ./internal/network/... ./internal/tablestore/...
FUZZED_ledger := ./internal/ledger/...
FUZZED_quotas := ./internal/quotarules
# This part has all other packages, so that a new fuzzer cannot be left out.
FUZZED_values = $(filter-out \
	$(shell go list $(FUZZED_api) $(FUZZED_metering) $(FUZZED_peers) $(FUZZED_ledger) $(FUZZED_quotas)), \
	$(shell go list $(ALL_PACKAGES)))
$(FUZZ_TARGETS): long-fuzz-%:
	@FUZZ_TIME=$(or $(FUZZ_TIME),10m) scripts/fuzz.sh $(FUZZED_$*)

long-ids: build
	go run ./bench id-soak

long-release: release
	scripts/test-release.sh $(VERSION)
	scripts/test-reproducible.sh $(VERSION)
	GOOS=darwin GOARCH=arm64 go vet $(ALL_PACKAGES)
	GOOS=darwin GOARCH=arm64 go vet -tags $(TAGS),integration,long,testhooks,kubernetes ./...
	GOOS=windows go vet $(CLIENT)/...
