#!/usr/bin/env bash
# Prints the licenses and notices of the third-party code in the binaries for some platforms: licenses.sh OS/ARCH...
# It fails if a module has no license.
set -euo pipefail
shopt -s nullglob nocaseglob
cd "$(dirname "$0")/.."

# packages OS/ARCH... prints MODULE@VERSION|MODULE_DIR|PACKAGE_DIR for each third-party package in the binaries.
packages() {
	local platform format='{{with .Module}}{{.Path}}@{{.Version}}|{{.Dir}}|{{$.Dir}}{{end}}'
	for platform in "$@"; do
		GOOS=${platform%/*} GOARCH=${platform#*/} go list -deps -f "$format" ./cmd/quipu
	done | grep -v '^github.com/quipudb/'
}

# license_files reads packages, and prints TITLE|FILE for each license or notice that applies to them. Modules
# often keep the license of borrowed code beside that code, so it searches from the package up to the module's root.
license_files() {
	local module root dir file licenses
	while IFS='|' read -r module root dir; do
		licenses=("$root"/{license,licence,copying}*)
		[ ${#licenses[@]} -gt 0 ] || { echo "$0: found no license for $module in $root" >&2; exit 1; }
		while [[ $dir == "$root"* ]]; do
			for file in "$dir"/{license,licenses/,licence,copying,notice,patents}*; do
				[ -d "$file" ] || echo "$module${file#"$root"}|$file"
			done
			dir=${dir%/*}
		done
	done
}

# section TITLE FILE prints FILE under a heading.
section() {
	printf '\n\n==> %s <==\n\n' "$1"
	cat "$2"
}

echo "Quipu contains the following third-party software. The Go modules are unmodified. To get the source code of one,"
echo "run: go mod download -json MODULE@VERSION"

go_license=$(go env GOROOT)/LICENSE
[ -e "$go_license" ] || go_license=$(go env GOROOT)/../LICENSE # Homebrew moves it
section go/LICENSE "$go_license"
for file in internal/api/dashboard/static/third_party/*/LICENSE; do
	section "$file" "$file"
done
packages "$@" | sort -u | license_files | LC_ALL=C sort -u | while IFS='|' read -r title file; do
	section "$title" "$file"
done
