#!/usr/bin/env bash
# Runs a Bigtable emulator locally for "make up" and the tests.
#
#   bigtable.sh install    build the emulator and print its path
#   bigtable.sh start DIR  start it unless it is running, and print its address for BIGTABLE_EMULATOR_HOST
#   bigtable.sh stop DIR   stop it and save its tables
#
# DIR/endpoints records the address, which is reused on restart. DIR/1 holds the PID, log and tables.
set -euo pipefail
binary=${XDG_CACHE_HOME:-$HOME/.cache}/quipu-test/bigtable-emulator
usage() {
	echo "usage: scripts/bigtable.sh install | start DIR | stop DIR" >&2
	exit 2
}

install() { (cd "$(dirname "$0")/.." && go build -o "$binary" ./internal/testutil/bigtableemulator/serve); }

# running DIR succeeds if the process in DIR/pid is an emulator that uses DIR.
running() { tr '\0' ' ' 2>/dev/null <"/proc/$(cat "$1/pid" 2>/dev/null || echo none)/cmdline" | grep -qF -- "-dir $1 "; }

case ${1:-} in
install)
	install
	echo "$binary"
	;;
start)
	[ $# -ge 2 ] || usage
	mkdir -p "$2/1"
	dir=$(cd "$2" && pwd)
	if ! running "$dir/1"; then
		echo "starting the Bigtable emulator" >&2
		install
		rm -f "$dir/1/address"
		setsid "$binary" -address "$(cat "$dir/endpoints" 2>/dev/null || echo 127.0.0.1:0)" -dir "$dir/1" >"$dir/1/log" 2>&1 </dev/null &
		echo $! >"$dir/1/pid"
		until [ -e "$dir/1/address" ]; do
			if ! kill -0 $! 2>/dev/null; then
				echo "the Bigtable emulator exited:" >&2
				cat "$dir/1/log" >&2
				exit 1
			fi
			sleep 0.1
		done
		cp "$dir/1/address" "$dir/endpoints"
	fi
	cat "$dir/endpoints"
	;;
stop)
	[ $# -eq 2 ] || usage
	[ -d "$2" ] || exit 0
	dir=$(cd "$2" && pwd)
	if running "$dir/1"; then
		kill "$(cat "$dir/1/pid")"
		while running "$dir/1"; do sleep 0.1; done
	fi
	rm -f "$dir/1/pid"
	;;
*) usage ;;
esac
