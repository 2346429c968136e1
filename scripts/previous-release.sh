#!/usr/bin/env bash
# Unpacks the source of the previous release into an empty directory, and prints its name: previous-release.sh DIR
#
# That is the newest release with a file e2e/testdata/releases/X/commit, or the Git revision in QUIPU_PREVIOUS_RELEASE.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: $0 DIR" >&2; exit 2; }
tree=$(realpath "$1")
cd "$(dirname "$0")/.."

# The tests run as root, and Git distrusts a checkout that belongs to another user.
git() { command git -c 'safe.directory=*' "$@"; }

name=custom revision=${QUIPU_PREVIOUS_RELEASE:-}
if [ -z "$revision" ]; then
	record=$(printf '%s\n' e2e/testdata/releases/*/commit | sort --version-sort | tail -n 1)
	name=$(basename "$(dirname "$record")")
	revision=$(cat "$record")
fi
if ! git cat-file -e "$revision^{commit}" 2>/dev/null; then
	git fetch --quiet --no-tags --no-write-fetch-head origin "$revision" # a shallow checkout lacks it
fi
git archive "$revision" | tar -xC "$tree"
echo "$name"
