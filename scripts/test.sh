#!/usr/bin/env bash
# Runs all tests. Where Redis' tools, strace or the balancers are missing and can't be
# installed this fails, naming them; what needs only Go runs all the same.
set -uo pipefail
cd "$(dirname "$0")/.."
status=0
if ! scripts/install-test-deps.sh; then
	status=1
	command -v redis-server >/dev/null && command -v redis-benchmark >/dev/null || export QUIPU_WITHOUT_REDIS=1
	command -v strace >/dev/null || export QUIPU_WITHOUT_STRACE=1
	command -v haproxy >/dev/null && command -v nginx >/dev/null || export QUIPU_WITHOUT_BALANCERS=1
fi
if [ "$(id -u)" -ne 0 ]; then
	echo "not root: the tests of clusters on networks of their own are left out" >&2
	status=1
	export QUIPU_WITHOUT_ROOT=1
fi
log=$(mktemp)
trap 'rm -f "$log"' EXIT
go test -timeout 30m ./... 2>&1 | tee "$log" || status=1
go test -race -short -timeout 15m ./internal/pool ./internal/store ./internal/api/respapi ./internal/node/nodecounter ./internal/store/raftstore \
	./internal/ledger ./internal/store/raftstore/wal ./internal/testutil/memstore ./internal/store/storetest ./internal/testutil/history ./internal/network/peer ./internal/background ./internal/store/tablestore/... 2>&1 | tee -a "$log" || status=1
# Once more at the end, where they are seen: what failed, and the first lines of why.
awk '/^ *--- FAIL|^panic:|WARNING: DATA RACE|^FAIL.*\[/ { left = 12; print ""; } left > 0 { print substr($0, 1, 400); left-- }' "$log" >&2
exit $status
