#!/usr/bin/env bash
# Implements "make down": stops the nodes, then the other services that "make up" started. Keeps all data.
set -euo pipefail
cd "$(dirname "$0")/.."
data=${DATA:-data}
failed=0
if [ -x bin/quipu ]; then bin/quipu down --data "$data" || failed=$?; else echo "not running"; fi
for service in etcd zookeeper bigtable cassandra postgres; do
	[ ! -d "$data/$service" ] || "scripts/$service.sh" stop "$data/$service"
done
exit "$failed"
