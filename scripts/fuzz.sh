#!/usr/bin/env bash
# Runs every fuzz target in turn for FUZZ_TIME (default 10s).
set -euo pipefail
cd "$(dirname "$0")/.."

# fuzz_targets prints the package and name of each fuzz target.
fuzz_targets() {
	grep -rn --include='*_test.go' '^func Fuzz' . | sed -E 's/^(.*)\/[^/]*:[0-9]+:func (Fuzz[A-Za-z]*).*/\1 \2/' | sort
}

fuzz_targets | while read -r package target; do
	echo "== $package $target"
	# Minimization is disabled: Pebble's coverage varies between runs, so it would never finish.
	go test -run '^$' -fuzz "^$target\$" -fuzztime "${FUZZ_TIME:-10s}" -fuzzminimizetime 1x "$package" </dev/null
done
