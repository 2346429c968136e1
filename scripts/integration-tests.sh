#!/usr/bin/env bash
# Prints the arguments with which go test selects the tests that use real servers. They are in the files that have the
# build tag integration, and in those that run a test on each table store.
set -euo pipefail
cd "$(dirname "$0")/.."
files=$(grep -rlE --include='*_test.go' '^//go:build.*integration|forEachTableStore\(|Keys\(tableStores\)' e2e internal)
echo "-run ^($(grep -hoP '^func \KTest\w+' $files | sort -u | paste -sd'|'))\$"
dirname $files | sort -u | sed 's|^|./|'
