import assert from 'node:assert/strict';
import {test} from 'node:test';
import {NodeRates} from '../static/rates.js';

test('after a reset, the rate of a node uses only later commits', () => {
  const rates = new NodeRates();
  const read = (uptime, requests, second) => {
    rates.add({starts: 1, uptime_seconds: uptime, requests}, 1000 * second);
    return rates.get(1000 * second)?.requests;
  };
  read(0, 0, 0);
  assert.equal(read(10, 100, 10), 10);
  rates.reset(); // the node hangs from second 11 to second 30
  assert.equal(rates.get(12_000), null);
  assert.equal(read(11, 110, 12), undefined);
  assert.equal(read(11, 110, 30), undefined);
  assert.equal(read(32, 130, 32), undefined);
  assert.equal(read(38, 190, 38), 10);
});
