#!/usr/bin/env bash
# Runs the pinned version of a tool: tool.sh helm|goreleaser ARGUMENT...
# On first use, micromamba installs the tool from conda-forge into the user's cache directory. Without
# micromamba, the script runs the version on the PATH.
set -euo pipefail
tool=${1:-}
case $tool in
helm) package=kubernetes-helm version=4.2.0 ;;
goreleaser) package=goreleaser version=2.11.2 ;;
*)
	echo "usage: $0 helm|goreleaser ARGUMENT..." >&2
	exit 2
	;;
esac
shift

prefix=${XDG_CACHE_HOME:-$HOME/.cache}/quipu-test/$tool-$version
if [ ! -e "$prefix/installed" ]; then
	if ! command -v micromamba >/dev/null; then
		command -v "$tool" >/dev/null && exec "$tool" "$@"
		echo "$0: $tool is missing. Install $tool $version, or install micromamba so that this script can download it." >&2
		exit 1
	fi
	echo "installing $tool $version into $prefix" >&2
	rm -rf "$prefix" # left by an interrupted installation
	micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$package=$version" >&2
	touch "$prefix/installed"
fi
exec "$prefix/bin/$tool" "$@"
