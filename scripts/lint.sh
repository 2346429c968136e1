#!/usr/bin/env bash
# Runs one part of "make lint": lint.sh go | python | javascript | shell
# Each part installs its pinned tools on first use, and runs all its checks even if one fails.
set -euo pipefail
cd "$(dirname "$0")/.."
status=0

check() { "$@" || status=1; }

# files PATHSPEC... prints the matching files that are neither ignored by Git nor listed in lint-exclusions.txt.
files() { git ls-files --cached --others --exclude-standard -- "$@" | grep -vxFf scripts/lint-exclusions.txt; }

lint_go() {
	# The default cache is shared between checkouts, and its results refer to files by absolute path.
	# Lint would then fail after another checkout has been deleted.
	export GOLANGCI_LINT_CACHE=$PWD/.run/lint-cache
	local module golangci=github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0
	check scripts/pins.sh check
	for module in . clients/go clients/go/persist examples/echoservice; do
		check go run -C "$module" "$golangci" run ./...
	done
	check go run "$golangci" fmt --diff scripts/otelcol # the linters would first compile the Collector, for minutes
}

lint_python() {
	local python=(scripts/python.sh clients/python/requirements-dev.txt) sources flask
	export RUFF_CACHE_DIR=.run/ruff-cache MYPY_CACHE_DIR=.run/mypy-cache
	check "${python[@]}" -m ruff format --quiet --diff
	check "${python[@]}" -m ruff check --quiet
	local mypy=("${python[@]}" -m mypy --config-file clients/python/pyproject.toml --no-error-summary)
	sources=$("${python[@]}" -m ruff check --show-files | sed "s|^$(pwd -P)/||" | grep -v -e /testdata/ -e /flaskservice/)
	check xargs "${mypy[@]}" <<<"$sources"
	# This example has packages of its own.
	flask=$(scripts/python.sh examples/flaskservice/requirements.txt -c 'import sys; print(sys.executable)')
	check "${mypy[@]}" --python-executable "$flask" examples/flaskservice
}

lint_javascript() {
	local modules=clients/typescript/node_modules file
	if ! cmp -s clients/typescript/package-lock.json $modules/.installed; then
		npm ci --prefix clients/typescript --ignore-scripts --no-audit --no-fund --loglevel error
		cp clients/typescript/package-lock.json $modules/.installed
	fi
	check $modules/.bin/biome check --error-on-warnings
	for file in $(files '*tsconfig.json' ':!*/test/*'); do
		check $modules/.bin/tsc --noEmit --project "$file"
	done
	# The option checkJs would also check the excluded files that others import.
	for file in $(files '*.js' '*.mjs' '*.cjs' ':!*/test/*' ':!*/testdata/*' ':!*/third_party/*'); do
		if ! grep -qxF '// @ts-check' "$file"; then
			echo "$file: add the line \"// @ts-check\", so that tsc checks the file" >&2
			status=1
		fi
	done
}

lint_shell() {
	local shellcheck
	shellcheck=$(scripts/tool.sh shellcheck --print-path)
	check xargs "$shellcheck" --external-sources --source-path SCRIPTDIR < <(files '*.sh' .ci/run)
	check go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12 -shellcheck "$shellcheck"
}

case "$*" in
go) lint_go ;;
python) lint_python ;;
javascript) lint_javascript ;;
shell) lint_shell ;;
*)
	echo "usage: $0 go | python | javascript | shell" >&2
	exit 2
	;;
esac
exit "$status"
