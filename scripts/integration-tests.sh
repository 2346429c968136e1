#!/usr/bin/env bash
# Prints the arguments with which go test selects the integration tier: the tests in files with the build tag
# integration, and the simulation, of which make test runs only a few seeds.
set -euo pipefail
cd "$(dirname "$0")/.."
files=$(
	grep -rl --include='*_test.go' '^//go:build.*integration' e2e bench internal
	grep -L '^//go:build' internal/testutil/sim/*_test.go
)
echo "-run ^($(grep -hoP '^func \KTest\w+' $files | sort -u | paste -sd'|'))\$"
dirname $files | sort -u | sed 's|^|./|'
