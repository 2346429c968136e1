import assert from 'node:assert/strict';
import {test} from 'node:test';
import {healthOf, UNKNOWN_HEALTH} from '../static/health.js';

// TestLinksFromCode in internal/testutil/archtest checks that the sections exist.

const DEAD = {state: 'dead'};
const WORKS = 'Reads and writes work.';
const FRAGILE = 'Reads and writes work, but one more failure would stop them.';
const REFUSED = 'Writes are refused, and reads fail.';
const ONLY_READS = 'Reads work, but writes are refused.';
const UNOWNED = 'Requests wait or fail for the tenants of a shard without an owner.';

const named = (nodes, defaults) =>
  nodes.map((node, i) => ({name: `n${i + 1}`, state: 'alive', ...defaults(i), ...node}));
const raft = (leader, ...nodes) => ({leader, nodes: named(nodes, () => ({role: 'voter'}))});
const table = (...nodes) => ({leader: '', nodes: named(nodes, i => ({role: 'member', shards: [String(i)]}))});
const unready = reason => ({ready: false, reason});
const summary = ({text, step}) => [text, step.works, step.action, step.guide.split('#')[1]];

/** Each case is the node list, the fields of n1's status, and the summary. */
function check(cases) {
  for (const [membership, fields, ...want] of cases) {
    const status = fields && {node: 'n1', store: 'any', ready: true, ...fields};
    assert.deepEqual(summary(healthOf(membership, status)), want);
  }
}

test('the step for absent nodes follows from the majority of the voters', () => {
  const learner = {...DEAD, role: 'learner'};
  // biome-ignore format: one case per line
  check([
    [raft('n1', {}), {}, 'Healthy', WORKS, 'Do nothing, unless clients report errors.', 'requests-fail'],
    [raft('n1', {}, {}, DEAD), {}, 'Degraded', FRAGILE, 'Start or restart n3.', 'a-node-is-down'],
    [raft('n1', {}, {}, {}, {}, DEAD), {}, 'Degraded', WORKS, 'Start or restart n5.', 'a-node-is-down'],
    [raft('n1', {}, {}, {}, learner), {}, 'Degraded', WORKS, 'Start or restart n4.', 'a-node-is-down'],
    [raft('n1', {}, {}, {state: 'unknown'}), {}, 'Degraded', FRAGILE, 'Wait for n3 to catch up.', 'a-node-is-down'],
    [raft('n1', {}, DEAD, DEAD), {}, 'Degraded', 'Requests may time out.', 'Start or restart n2 and n3.',
      'a-node-is-down'],
    [raft('', {}, DEAD), {}, 'Unavailable', REFUSED, 'Start n2.', 'the-cluster-is-down'],
    [raft('', {}, DEAD, DEAD), unready('no leader'), 'Unavailable', REFUSED, 'Start n2 or n3.', 'the-cluster-is-down'],
    [raft('', {}, DEAD, DEAD, learner), {}, 'Unavailable', REFUSED, 'Start n2 or n3.', 'the-cluster-is-down'],
    [raft('', {}, DEAD, DEAD, DEAD, DEAD), {}, 'Unavailable', REFUSED, 'Start 2 of n2, n3, n4 and n5.',
      'the-cluster-is-down'],
    [raft('', {}, {}, DEAD), {}, 'Unavailable', 'Reads and writes wait for a leader, or fail.',
      'If this lasts, check the connections between the nodes.', 'the-cluster-is-down'],
  ]);
});

test('each problem of a running node has its own step', () => {
  const [full, diverged] = [{condition: 'disk-full'}, {condition: 'diverged'}];
  const downtime = 'the wall clock is 960h0m0s ahead of log time, which exceeds --max-downtime (720h0m0s)';
  // biome-ignore format: one case per line
  check([
    [raft('n1', {}, full, DEAD), {}, 'Degraded', 'Reads work, but writes through n2 are refused.',
      'Free disk space on n2.', 'a-disk-is-filling-up'],
    [raft('n1', full), unready('disk full'), 'Unavailable', ONLY_READS, 'Free disk space on n1.', 'a-disk-is-filling-up'],
    [raft('n1', {readOnly: true}, {readOnly: true}), {}, 'Degraded', ONLY_READS,
      'To allow writes, restart n1 and n2 without --read-only.', 'a-node-is-read-only'],
    [raft('n1', diverged, diverged, DEAD), unready('diverged'), 'Unavailable', 'Writes are refused.',
      'Start n3 to break the tie.', 'a-node-has-diverged'],
    [raft('n1', diverged, diverged), unready('diverged'), 'Unavailable', 'Writes are refused.',
      'Find out which counts are right.', 'a-node-has-diverged'],
    [raft('n1', {}, {condition: 'corrupt'}, {}), {}, 'Degraded', WORKS,
      'Keep n2 running, and see in the log what the repair needs.', 'a-node-is-corrupt'],
    [raft('n2', {condition: 'degraded'}, {}, {}), unready('slow disk'), 'Unavailable', 'Requests through n1 may fail.',
      'See in the log what slows n1.', 'a-node-is-slow'],
    [raft('n1', {}, {condition: 'starting'}, {}), {}, 'Degraded', WORKS, 'Wait for n2 to catch up.', 'a-node-is-down'],
    [raft('n1', {}), {warning: 'behind'}, 'Degraded', WORKS, 'Correct the clock.', 'a-clock-is-wrong'],
    [raft('n1', {}), {...unready(downtime), warning: downtime}, 'Unavailable', REFUSED,
      'Correct the clock or, if it is right, confirm the downtime.', 'confirm-a-long-downtime'],
    [raft('n1', {}), unready('the node is stopping'), 'Unavailable', 'Requests through n1 may fail.',
      'If this lasts, read the log of n1.', 'a-node-is-down'],
    [raft('n1', {}), null, 'Degraded', 'Requests may time out.', 'Run quipu health --server ADDRESS for each node.', 'requests-fail'],
  ]);
});

test('a table store needs one node, an owner for each shard, and its database', () => {
  const gone = {state: 'stopped', shards: undefined};
  const finding = problem => ({...table({}), databaseFindings: [{problem, remedy: 'turn it on'}]});
  const storeCheck = ['If this lasts, run quipu store check.', 'a-shard-is-unavailable'];
  // biome-ignore format: one case per line
  check([
    [table({}, {}, gone), {}, 'Degraded', WORKS, 'Start or restart n3.', 'a-node-is-down'],
    [table({}, gone, gone), {}, 'Degraded', FRAGILE, 'Start or restart n2 and n3.', 'a-node-is-down'],
    [table({}, DEAD), {}, 'Degraded', UNOWNED, 'Start or restart n2.', 'a-node-is-down'],
    [table({}, {shards: ['2']}), {}, 'Degraded', UNOWNED, ...storeCheck],
    [table({shards: undefined}), {}, 'Degraded', UNOWNED, ...storeCheck],
    [table({}, {}), null, 'Degraded', 'Requests may time out.', ...storeCheck],
    [table({}, DEAD), unready('the database has been unreachable for 5s: refused'), 'Unavailable',
      'Reads and writes fail through n1.', 'Run quipu store check, and repair the database or its connection.',
      'a-shard-is-unavailable'],
    [table({shards: undefined}), {...unready('the clocks differ'), warning: 'it owns no shards'}, 'Unavailable',
      'Requests through n1 may fail.', 'Correct the clock.', 'a-clock-is-wrong'],
    [finding('autovacuum is off'), {}, 'Degraded', WORKS, 'Correct the problem of the database.',
      'the-database-has-a-problem'],
    [finding('the node refuses writes, because fsync is off'), {}, 'Degraded', ONLY_READS,
      'Correct the setting of the database.', 'the-database-is-unsafe'],
    [{...table({}), stoppedShards: [{shard: '1'}]}, {}, 'Writes lost',
      'Requests fail for the tenants of the stopped shards.',
      'Note the last surviving commit, and then repair the database.', 'the-database-lost-writes'],
  ]);
});

test('without an answer, the page claims nothing', () => {
  const want = [
    'Unknown',
    'It is unknown what works.',
    'Run quipu health --server ADDRESS for each node.',
    'the-cluster-is-down',
  ];
  assert.deepEqual(summary(UNKNOWN_HEALTH), want);
});
