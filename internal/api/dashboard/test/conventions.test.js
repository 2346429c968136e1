import assert from 'node:assert/strict';
import {readFileSync} from 'node:fs';
import {test} from 'node:test';

import {
  CONVENTIONS, chooseReadings, routeOf, serviceID, serviceLabel, tallyOf,
} from '../static/conventions.js';
import {formatValue} from '../static/format.js';
import {CURRENT, OLDER, conventionOf, hours} from './fixture.js';

const shared = JSON.parse(readFileSync(new URL('../../../metering/testdata/conventions.json', import.meta.url)));

test('the page and the server know the same metrics', () => {
  assert.deepEqual(CONVENTIONS.map(({metric}) => metric).sort(), shared.flatMap(({metrics}) => metrics).sort());
  assert.deepEqual(CONVENTIONS.flatMap(({counter}) => counter ?? []), shared.flatMap(({counter}) => counter ?? []));
});

for (const {metrics, cases} of shared) {
  for (const metric of metrics) {
    test(`a series of ${metric} keeps its outcome when the server reduces its labels`, () => {
      for (const {labels, reduced = labels, outcome} of cases) {
        const want = {
          requests: 1n, errors: BigInt(outcome === 'error'), unknown: BigInt(outcome === 'unknown'), overflowed: 0n,
        };
        assert.deepEqual(tallyOf(conventionOf(metric), labels, 1n), want, JSON.stringify(labels));
        assert.deepEqual(tallyOf(conventionOf(metric), reduced, 1n), want, JSON.stringify(reduced));
      }
    });
  }
}

test('a route includes its method', () => {
  const rpc = conventionOf('rpc_server_duration_milliseconds');
  assert.equal(routeOf(CURRENT, {http_request_method: 'GET', http_route: '/a'}), 'GET /a');
  assert.equal(routeOf(CURRENT, {http_request_method: 'GET'}), 'GET (no route)');
  assert.equal(routeOf(OLDER, {http_method: 'PUT', http_target: '/a'}), 'PUT /a');
  assert.equal(routeOf(rpc, {rpc_service: 'shop.Cart', rpc_method: 'Add'}), 'shop.Cart/Add');
  assert.equal(routeOf(rpc, {rpc_method: 'shop.Cart/Add'}), 'shop.Cart/Add');
  assert.equal(routeOf(rpc, {otel_metric_overflow: 'true'}), '(over the series limit)');
});

test('a label names the protocol of a gRPC service', () => {
  assert.equal(serviceLabel(serviceID('grpc', 'cart')), 'cart (gRPC)');
  assert.equal(serviceLabel(serviceID('http', 'grpc:cart')), 'grpc:cart');
});

for (const [name, current, older, want] of [
  ['equal counts count once', [5, 7], [5, 7], '5 7'],
  ['both sides of an upgrade count', [0, 5, 20], [100, 5, 0], '100 5 20'],
  ['exports on both sides of the hour count once', [60, 40], [50, 50], '60? 40?'],
  ['the larger part of a fleet counts', [7, 50], [30, 2], '30? 50?'],
  ['different errors are disputed', [9], [{requests: 9, errors: 1}], '9?'],
  ['a count that may be repeated is disputed', [3, 0], [0, 3], '3 3?'],
]) {
  test(`with two conventions, ${name}`, () => {
    const chosen = chooseReadings([...hours(current), ...hours(older, {convention: OLDER})]);
    const describe = r => formatValue(r.requests) + (r.disputedBy.length || r.mayRepeat ? '?' : '');
    assert.equal(chosen.map(describe).join(' '), want);
  });
}

test('of two conventions with equal requests, the one with more errors counts', () => {
  const [chosen] = chooseReadings([...hours([9]), ...hours([{requests: 9, errors: 1}], {convention: OLDER})]);
  assert.equal(chosen.convention, OLDER);
});
