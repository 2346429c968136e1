#!/usr/bin/env bash
# Runs the pinned version of a tool: tool.sh TOOL ARGUMENT...
# On first use, micromamba installs the tool from conda-forge into the user's cache directory. Without
# micromamba, the script runs the version on the PATH. With the argument --print-path, it prints the tool's path instead.
# A tool that conda-forge lacks is built from its Go module.
set -euo pipefail
tool=${1:-} module=
case $tool in
coredns) package=coredns version=1.8.4 ;;
goreleaser) package=goreleaser version=2.11.2 ;;
helm) package=kubernetes-helm version=4.2.0 ;;
kubectl) package=kubernetes-client version=1.34.3 ;;
kubelet | kube-proxy) package=kubernetes-node version=1.34.3 ;;
kube-apiserver | kube-controller-manager | kube-scheduler) package=kubernetes-server version=1.34.3 ;;
nginx) package=nginx version=1.31.1 ;;
oasdiff) module=github.com/oasdiff/oasdiff version=v1.46.0 ;;
postgres) package=postgresql version=18.6 ;;
rclone) package=rclone version=1.73.3 ;;
redis-server) package=redis-server version=8.8.0 ;;
shellcheck) package=shellcheck version=0.11.0 ;;
*)
	echo "usage: $0 TOOL ARGUMENT..., where TOOL is one of those that the script lists" >&2
	exit 2
	;;
esac
shift

if [ -n "$module" ]; then
	source "$(dirname "$0")/service.sh"
	program=$(build_go_module "$tool" "$version" "$module")
	[ "${1:-}" != --print-path ] || exec echo "$program"
	exec "$program" "$@"
fi

prefix=${XDG_CACHE_HOME:-$HOME/.cache}/quipu-test/$package-$version
if [ ! -e "$prefix/installed" ]; then
	if ! command -v micromamba >/dev/null; then
		[ "${1:-}" = --print-path ] && command -v "$tool" && exit
		command -v "$tool" >/dev/null && exec "$tool" "$@"
		echo "$0: $tool is missing. Install $tool $version, or install micromamba so that this script can download it." >&2
		exit 1
	fi
	echo "installing $tool $version into $prefix" >&2
	rm -rf "$prefix" # left by an interrupted installation
	micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$package=$version" >&2
	touch "$prefix/installed"
fi
[ "${1:-}" != --print-path ] || exec echo "$prefix/bin/$tool"
exec "$prefix/bin/$tool" "$@"
