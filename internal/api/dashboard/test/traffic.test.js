import assert from 'node:assert/strict';
import {test} from 'node:test';

import {total} from '../static/conventions.js';
import {meanMs, percentile95} from '../static/latency.js';
import {Traffic} from '../static/traffic.js';
import {CURRENT, NOW} from './fixture.js';

const JOBS = ['', 'absurd', 'shop'];

/** Serves 10 requests of 200 ms for each job. The sum and the buckets of the job "absurd" overflow. */
function respond({pathname, searchParams}) {
  if (pathname.endsWith('/names')) return Response.json({names: [{name: `${CURRENT.metric}_count`}]});
  if (pathname.endsWith('/time-zone')) return Response.json({now: NOW, timeZone: 'UTC'});
  if (pathname.endsWith('/services')) return Response.json({services: []});
  if (searchParams.get('step') !== 'hour') return Response.json({rows: []});
  const suffix = searchParams.get('name').slice(CURRENT.metric.length);
  const jobs = JOBS.filter(job => [null, `job=${job}`].includes(searchParams.get('label')));
  if (suffix !== '_count' && jobs.includes('absurd')) return Response.json({detail: 'overflow'}, {status: 409});
  const rows = jobs.map(job => ({
    start: '2030-01-01T12:00:00Z', end: '2030-01-01T13:00:00Z',
    labels: {...job && {job}, ...suffix === '_bucket' && {le: '0.25'}},
    value: suffix === '_sum' ? '2' : '10',
  }));
  return Response.json({rows});
}

test('an overflow hides the latency of only its own service', async () => {
  globalThis.sessionStorage = {getItem: () => null};
  globalThis.fetch = async url => respond(new URL(url, 'http://localhost'));
  const traffic = await Traffic.open('default', new AbortController().signal);
  const {services} = await traffic.report({count: 1, step: 'hour'});
  const latencies = services.map(({history}) =>
    [history[0].job, meanMs(total(history)), percentile95(total(history)).atMostMs]);
  assert.deepEqual(latencies, [['', 200, 250], ['absurd', null, undefined], ['shop', 200, 250]]);
});
