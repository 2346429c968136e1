#!/usr/bin/env bash
# Checks the output of "make release" on Linux: test-release.sh VERSION
set -euo pipefail
cd "$(dirname "$0")/../dist"
version=$1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
	echo "FAIL: $*" >&2
	exit 1
}

sha256sum --check --quiet checksums.txt
for os in linux darwin; do
	for arch in amd64 arm64; do
		archive=quipu_${version}_${os}_$arch.tar.gz
		grep -qF " $archive" checksums.txt || fail "checksums.txt does not list $archive"
		tar -xzf "$archive" -C "$work" quipu LICENSE LICENSE.uplot
		settings=$(go version -m "$work/quipu")
		for want in CGO_ENABLED=0 -trimpath=true disable_grpc_modules GOOS=$os GOARCH=$arch; do
			[[ $settings == *"$want"* ]] || fail "$archive was not built with $want"
		done
		if [ "$os/$arch" = "$(go env GOHOSTOS)/$(go env GOHOSTARCH)" ]; then
			! ldd "$work/quipu" >/dev/null 2>&1 || fail "the binary in $archive is not static"
			[[ $("$work/quipu" version) == *"$version"* ]] || fail "the binary in $archive does not report version $version"
		fi
	done
done
echo "ok: release $version"
