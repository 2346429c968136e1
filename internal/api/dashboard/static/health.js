// @ts-check
// What the cluster view concludes from the responses of GET /v1/nodes and GET /v1/status.

import {plural} from './format.js';
import {NO_ANSWER, nextStep} from './nextstep.js';

/**
 * @typedef {{name: string, role: string, state: string, condition?: string, readOnly?: boolean, version?: string,
 *   appliedEntry: string, lagEntries: string, shards?: string[]}} Node
 * @typedef {{leader: string, nodes: Node[], databaseFindings?: {problem: string, remedy: string}[],
 *   stoppedShards?: {shard: string, lastCommit?: string}[]}} Membership
 * @typedef {{node: string, store: string, ready: boolean, reason?: string, warning?: string}} Status
 * @typedef {{text: string, className: string, detail: string, step: import('./nextstep.js').Step}} Health
 */

/** @type {Record<string, string>} */
const STORES = {raft: 'Raft', cassandra: 'Cassandra', bigtable: 'Bigtable'};
/** @type {Record<string, string>} */
const STATE_PROBLEMS = {dead: 'is down', stopped: 'is stopped', unknown: 'has not responded yet'};

/** @type {Health} */
export const UNKNOWN_HEALTH = {
  text: 'Unknown',
  className: 'warning',
  detail: 'The page gets no answer from the cluster.',
  step: NO_ANSWER,
};

/**
 * @param {Membership} membership
 * @param {?Status} status
 * @returns {Health}
 */
export function healthOf(membership, status) {
  const {leader, nodes, databaseFindings = [], stoppedShards = []} = membership;
  const onTable = nodes.some(node => node.role === 'member');
  const leaderless = !onTable && !leader;
  const unowned = onTable && lacksOwner(nodes);
  const unready = status?.ready === false;
  const problems = [
    leaderless && 'The cluster has no leader.',
    stoppedShards.length ? describeStopped(stoppedShards) : unowned && 'A shard has no running owner.',
    ...nodes.flatMap(node => problemsOf(node).map(problem => `Node ${node.name} ${problem}.`)),
    !status && 'The request for the status gets no answer.',
    unready && `Node ${status.node} is not ready: ${status.reason}.`,
    status?.warning && `Clock warning: ${status.warning}.`,
    ...databaseFindings.map(({problem, remedy}) => `Database: ${problem}; ${remedy}.`),
  ].filter(Boolean);
  const [text, className] = stoppedShards.length
    ? ['Writes lost', 'bad']
    : leaderless || unready
      ? ['Unavailable', 'bad']
      : problems.length
        ? ['Degraded', 'warning']
        : ['Healthy', 'good'];
  const store = status?.store ?? '';
  const detail = problems.join(' ') || `${STORES[store] ?? store} store · ${plural(nodes.length, 'node')}`;
  return {text, className, detail, step: nextStep(membership, status, {onTable, leaderless, unowned})};
}

/**
 * Reports whether a shard of a table store is known to have no live owner. The response lacks the number of shards,
 * but they are numbered from 0.
 * @param {Node[]} nodes
 */
function lacksOwner(nodes) {
  const running = nodes.flatMap(node => (node.state === 'alive' && node.shards) || []);
  return running.length <= Math.max(0, ...nodes.flatMap(node => node.shards ?? []).map(Number));
}

/** @param {Node} node */
function problemsOf({state, condition, readOnly}) {
  return [
    STATE_PROBLEMS[state],
    condition && (condition === 'disk-full' ? 'has a full disk' : `is ${condition}`),
    state === 'alive' && readOnly && 'is read-only',
  ].filter(Boolean);
}

/** @param {NonNullable<Membership['stoppedShards']>} shards */
function describeStopped(shards) {
  const times = shards.map(({lastCommit = ''}) => Date.parse(lastCommit));
  const earliest = Math.min(...times); // NaN if any is unknown
  const time = earliest ? new Date(earliest).toISOString().replace(/\.\d+/, '') : 'unknown for some shards';
  return (
    `Shards that are stopped because the database lost acknowledged writes: ${shards.map(({shard}) => shard).join(', ')}. ` +
    `Last surviving commit: ${time}.`
  );
}

/**
 * Names the version that all nodes run, or else the nodes of each version.
 * @param {Node[]} nodes
 * @returns {string}
 */
export function describeVersions(nodes) {
  const versions = [...new Set(nodes.map(node => node.version))];
  if (versions.length === 1 && versions[0]) return `Version ${versions[0]}`;
  /** @param {string | undefined} version */
  const namesOf = version =>
    nodes
      .filter(node => node.version === version)
      .map(node => node.name)
      .join(', ');
  return `Versions: ${versions.map(version => `${version ?? 'unknown'} on ${namesOf(version)}`).join(' · ')}`;
}

/**
 * Returns how many log entries a Raft node is behind, or null if that is unknown. The server always sends a number. It
 * takes a node that has sent no report to be at entry 0, and without a leader it cannot know where the log ends.
 * @param {Node} node
 * @param {string} leader
 * @returns {?bigint}
 */
export function lagOf({state, appliedEntry, lagEntries}, leader) {
  return leader && state !== 'unknown' && BigInt(appliedEntry) > 0n ? BigInt(lagEntries) : null;
}
