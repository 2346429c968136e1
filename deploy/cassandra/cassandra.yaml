# A small Cassandra for tests and evaluation. scripts/cassandra.sh fills in the placeholders. Not
# for production: it has no authentication by default, has small caches, and runs on one machine.
cluster_name: quipu
num_tokens: 1
initial_token: @TOKEN@
auto_bootstrap: false
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
@ACCESS@
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters:
      - seeds: "@SEEDS@"
listen_address: @ADDRESS@
rpc_address: @ADDRESS@
storage_port: @STORAGE_PORT@
native_transport_port: @PORT@

data_file_directories: ["@DIR@/data"]
commitlog_directory: "@DIR@/commitlog"
hints_directory: "@DIR@/hints"
saved_caches_directory: "@DIR@/saved_caches"
cdc_raw_directory: "@DIR@/cdc_raw"
commitlog_segment_size: 32MiB
disk_failure_policy: stop
commit_failure_policy: stop
auto_snapshot: false
storage_compatibility_mode: NONE

# Long timeouts, because three servers on one busy machine respond slowly. cas_contention_timeout
# keeps its default of 1.8 s: a transaction that keeps contending after its client has given up only
# blocks other transactions.
read_request_timeout: 20s
range_request_timeout: 20s
write_request_timeout: 20s
request_timeout: 20s
native_transport_timeout: 40s

concurrent_reads: 16
concurrent_writes: 16
concurrent_compactors: 1
memtable_allocation_type: heap_buffers
key_cache_size: 4MiB
counter_cache_size: 1MiB
# Index every chunk of a blob. With 64KiB, a read of one chunk scans up to eight.
column_index_size: 4KiB

# The default mode, periodic, acknowledges writes up to ten seconds before syncing them.
@SYNC@
# Paxos v2 needs half the round trips of v1. With paxos_state_purging: repaired, its state has no TTL.
# Quipu uses only a few partitions for transactions, so that state stays small without repairs.
@PAXOS@
