#!/usr/bin/env bash
# Builds the release again in another directory, and compares it with dist/: test-reproducible.sh VERSION
# The checkout must have no uncommitted changes.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

umask 027 # the modes of the source files must not matter either
git clone --quiet . "$work/clone"
TZ=Asia/Tokyo make -C "$work/clone" release VERSION="$1" >"$work/log" 2>&1 || {
	cat "$work/log" >&2
	exit 1
}
diff dist/checksums.txt "$work/clone/dist/checksums.txt"
echo "ok: release $1 is reproducible"
