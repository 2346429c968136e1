#!/usr/bin/env bash
# Prints the version of this checkout. That is its tag if it has one, and otherwise the changelog's newest release with
# the commit, such as v0.1.0+af8650e3. Uncommitted changes add -dirty.
set -euo pipefail
cd "$(dirname "$0")/.."

# A source archive may have been unpacked inside another project's repository.
GIT_CEILING_DIRECTORIES=$(dirname "$(pwd -P)")
export GIT_CEILING_DIRECTORIES

# The pattern leaves out the Go client's tags, clients/go/vX.Y.Z.
if git describe --tags --match 'v[0-9]*' --exact-match --dirty 2>/dev/null; then
	exit
fi
release=$(awk '/^## [0-9]/ {print $2; exit}' CHANGELOG.md)
commit=$(git describe --exclude '*' --always --abbrev=8 --dirty 2>/dev/null || echo devel)
echo "v$release+$commit"
