#!/usr/bin/env bash
# Implements "make log": follows the logs of the nodes, the load balancer and the supervisor, and
# prefixes each line with its source.
set -euo pipefail
cd "$(dirname "$0")/.."
logs=("${DATA:-data}"/log/*.log)
if [ ! -e "${logs[0]}" ]; then
	echo "no logs in ${DATA:-data}/log: start a cluster with make up" >&2
	exit 1
fi
trap 'kill $(jobs -p) 2>/dev/null' EXIT
for log in "${logs[@]}"; do
	name=$(basename "$log" .log)
	tail -n 20 -F "$log" 2>/dev/null | sed -u "s/^/$(printf '%-8s' "$name")/" &
done
wait
