// @ts-check
// What works in a cluster, and what its operator should do first.

/** @import {Membership, Node, Status} from './health.js' */
/** @typedef {{works: string, action: string, guide: string}} Step two sentences, and the URL of a guide's section */

const DOCS = 'https://github.com/quipudb/quipu/blob/main/docs/';
const GUIDES = {
  nodeDown: `${DOCS}operate/recovery-nodes.md#a-node-is-down`,
  clusterDown: `${DOCS}operate/recovery-nodes.md#the-cluster-is-down`,
  disk: `${DOCS}operate/recovery-nodes.md#a-disk-is-filling-up`,
  slow: `${DOCS}operate/recovery-nodes.md#a-node-is-slow`,
  readOnly: `${DOCS}operate/recovery-nodes.md#a-node-is-read-only`,
  corrupt: `${DOCS}operate/recovery-nodes.md#a-node-is-corrupt`,
  diverged: `${DOCS}operate/recovery-nodes.md#a-node-has-diverged`,
  clock: `${DOCS}operate/recovery-nodes.md#a-clock-is-wrong`,
  downtime: `${DOCS}operate/recovery-nodes.md#confirm-a-long-downtime`,
  shard: `${DOCS}operate/recovery-nodes.md#a-shard-is-unavailable`,
  unsafe: `${DOCS}operate/recovery-nodes.md#the-database-is-unsafe`,
  database: `${DOCS}operate/recovery-nodes.md#the-database-has-a-problem`,
  lostWrites: `${DOCS}operate/recovery-data.md#the-database-lost-writes`,
  requests: `${DOCS}operate/recovery-requests.md#requests-fail`,
};
const NOTHING_WORKS = 'Writes are refused, and reads fail.';
const ONLY_READS_WORK = 'Reads work, but writes are refused.';

/** @type {(works: string, action: string, guide: keyof typeof GUIDES) => Step} */
const step = (works, action, guide) => ({works, action, guide: GUIDES[guide]});

export const NO_ANSWER = step(
  'It is unknown what works.',
  'Run quipu health --server ADDRESS for each node.',
  'clusterDown',
);

/** @type {(nodes: Node[], type?: Intl.ListFormatType) => string} */
const names = (nodes, type) => new Intl.ListFormat('en-GB', {type}).format(nodes.map(node => node.name));

/**
 * Returns the step for the most urgent problem. A status has no code for its reason, so some rules match its text.
 * @param {Membership} membership
 * @param {?Status} status
 * @param {{onTable: boolean, leaderless: boolean, unowned: boolean}} cluster
 * @returns {Step}
 */
export function nextStep({nodes, databaseFindings = [], stoppedShards}, status, {onTable, leaderless, unowned}) {
  const alive = nodes.filter(node => node.state === 'alive');
  const having = (/** @type {string} */ condition) => alive.filter(node => node.condition === condition);
  const voters = nodes.filter(node => node.role !== 'learner');
  const absent = voters.filter(node => node.state !== 'alive');
  const spare = voters.length - absent.length - (onTable ? 1 : Math.floor(voters.length / 2) + 1);
  const reason = status?.ready === false ? (status.reason ?? '') : '';

  if (stoppedShards?.length) {
    const works = 'Requests fail for the tenants of the stopped shards.';
    return step(works, 'Note the last surviving commit, and then repair the database.', 'lostWrites');
  }
  if (reason.includes('--max-downtime')) {
    return step(NOTHING_WORKS, 'Correct the clock or, if it is right, confirm the downtime.', 'downtime');
  }
  if (leaderless && spare < 0) {
    const some = spare === -1 ? names(absent, 'disjunction') : `${-spare} of ${names(absent)}`;
    return step(NOTHING_WORKS, `Start ${some}.`, 'clusterDown');
  }
  if (having('diverged').length) {
    const action = absent.length ? `Start ${names(absent)} to break the tie.` : 'Find out which counts are right.';
    return step('Writes are refused.', action, 'diverged');
  }
  if (leaderless) {
    const action = 'If this lasts, check the connections between the nodes.';
    return step('Reads and writes wait for a leader, or fail.', action, 'clusterDown');
  }
  if (reason.startsWith('the database has been unreachable')) {
    const works = `Reads and writes fail through ${status?.node}.`;
    return step(works, 'Run quipu store check, and repair the database or its connection.', 'shard');
  }

  const full = having('disk-full');
  const readOnly = alive.filter(node => node.readOnly);
  const refusing = alive.filter(node => full.includes(node) || node.readOnly);
  const unsafe = databaseFindings.some(({problem}) => problem.startsWith('the node refuses writes'));
  const down = nodes.filter(node => node.state === 'dead' || node.state === 'stopped');
  const starting = nodes.filter(node => node.state === 'unknown' || node.condition === 'starting');

  let works = 'Reads and writes work.';
  if (reason && !full.some(node => node.name === status?.node)) works = `Requests through ${status?.node} may fail.`;
  else if (unowned) works = 'Requests wait or fail for the tenants of a shard without an owner.';
  else if (!status || spare < 0) works = 'Requests may time out.';
  else if (unsafe || refusing.length === alive.length) works = ONLY_READS_WORK;
  else if (refusing.length) works = `Reads work, but writes through ${names(refusing)} are refused.`;
  else if (absent.length && spare === 0) works = 'Reads and writes work, but one more failure would stop them.';

  if (unsafe) return step(works, 'Correct the setting of the database.', 'unsafe');
  if (full.length) return step(works, `Free disk space on ${names(full)}.`, 'disk');
  if (readOnly.length) {
    return step(works, `To allow writes, restart ${names(readOnly)} without --read-only.`, 'readOnly');
  }
  if (down.length) return step(works, `Start or restart ${names(down)}.`, 'nodeDown');
  if (having('corrupt').length) {
    return step(
      works,
      `Keep ${names(having('corrupt'))} running, and see in the log what the repair needs.`,
      'corrupt',
    );
  }
  if (having('degraded').length) return step(works, `See in the log what slows ${names(having('degraded'))}.`, 'slow');
  if (status?.warning) return step(works, 'Correct the clock.', 'clock');
  if (starting.length) return step(works, `Wait for ${names(starting)} to catch up.`, 'nodeDown');
  if (onTable && (unowned || !status)) return step(works, 'If this lasts, run quipu store check.', 'shard');
  if (reason) return step(works, `If this lasts, read the log of ${status?.node}.`, 'nodeDown');
  if (!status) return step(works, NO_ANSWER.action, 'requests');
  if (databaseFindings.length) return step(works, 'Correct the problem of the database.', 'database');
  return step(works, 'Do nothing, unless clients report errors.', 'requests');
}
