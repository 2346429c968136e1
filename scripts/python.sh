#!/usr/bin/env bash
# Runs Python with the packages that a requirements file pins: python.sh FILE ARGUMENT...
# It installs them into .run on first use, and again when that file has changed.
set -euo pipefail
requirements=$1
shift
venv=$(cd "$(dirname "$0")/.." && pwd)/.run/venv-$(tr / - <<<"${requirements%.txt}")

if ! cmp -s "$requirements" "$venv/requirements.txt"; then
	echo "installing Python tools into $venv" >&2
	python3 -m venv --clear "$venv"
	"$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --no-deps --requirement "$requirements"
	cp "$requirements" "$venv/requirements.txt"
fi
exec "$venv/bin/python" "$@"
