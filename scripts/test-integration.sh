#!/usr/bin/env bash
# Installs the test dependencies, then runs go test with the given arguments. A skipped test
# fails the run. Requires root, because some tests create network and mount namespaces.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ "$(id -u)" -ne 0 ]; then
	echo "The integration tests require root. Use make test for the tests that do not." >&2
	exit 1
fi
scripts/install-test-deps.sh
mkdir -p .run
report=.run/test-report.json
PATH=$PATH:/usr/sbin go run gotest.tools/gotestsum@v1.13.0 --format standard-quiet --jsonfile "$report" -- -count=1 "$@"
if grep -q '"Action":"skip".*"Test":' "$report"; then
	echo "FAIL: the tests listed above were skipped" >&2
	exit 1
fi
