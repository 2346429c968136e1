import assert from 'node:assert/strict';
import {test} from 'node:test';
import {describeVersions, healthOf, lagOf} from '../static/health.js';

const cluster = (...nodes) => nodes.map((node, i) => ({name: `n${i + 1}`, role: 'member', state: 'alive', ...node}));

test('a cluster is healthy only if every node is', () => {
  for (const [node, text, detail] of [
    [{}, 'Healthy', 'PostgreSQL store · 2 nodes'],
    [{state: 'stopped', readOnly: true}, 'Degraded', 'Node n2 is stopped.'],
    [{state: 'dead'}, 'Degraded', 'Node n2 is down.'],
    [{condition: 'disk-full'}, 'Degraded', 'Node n2 has a full disk.'],
    [{condition: 'diverged', readOnly: true}, 'Degraded', 'Node n2 is diverged. Node n2 is read-only.'],
  ]) {
    const health = healthOf({leader: '', nodes: cluster({shards: ['0']}, node)}, {store: 'PostgreSQL', ready: true});
    assert.deepEqual([health.text, health.detail], [text, detail]);
  }
});

test('one version stands for the cluster only if every node runs it', () => {
  const [old, next] = [{version: '0.2.0'}, {version: '0.3.0'}];
  assert.equal(describeVersions(cluster(old, old)), 'Version 0.2.0');
  assert.equal(describeVersions(cluster(old, next, old)), 'Versions: 0.2.0 on n1, n3 · 0.3.0 on n2');
  assert.equal(describeVersions(cluster(next, {})), 'Versions: 0.3.0 on n1 · unknown on n2');
});

test('a lag needs a report from the node, and a leader', () => {
  const node = {state: 'alive', appliedEntry: '90', lagEntries: '10'};
  assert.equal(lagOf(node, 'n1'), 10n);
  assert.equal(lagOf({...node, lagEntries: '0'}, 'n1'), 0n);
  assert.equal(lagOf({...node, state: 'dead'}, 'n1'), 10n);
  assert.equal(lagOf({state: 'dead', appliedEntry: '0', lagEntries: '100'}, 'n1'), null);
  assert.equal(lagOf({...node, state: 'unknown'}, 'n1'), null);
  assert.equal(lagOf(node, ''), null);
});
