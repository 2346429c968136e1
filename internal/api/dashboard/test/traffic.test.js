import assert from 'node:assert/strict';
import {test} from 'node:test';

import {total} from '../static/conventions.js';
import {formatValue} from '../static/format.js';
import {meanMs, percentile95} from '../static/latency.js';
import {Traffic} from '../static/traffic.js';
import {CURRENT, NOW} from './fixture.js';

const JOBS = ['', 'absurd', 'shop'];

/** Serves 10 requests of 200 ms for each job. All sums of the job "absurd" overflow, unless each series has a row. */
function respond({pathname, searchParams}) {
  if (pathname.endsWith('/names')) return Response.json({names: [{name: `${CURRENT.metric}_count`}]});
  if (pathname.endsWith('/time-zone')) return Response.json({now: NOW, timeZone: 'UTC'});
  if (pathname.endsWith('/services')) return Response.json({services: JOBS.map(job => ({job, lastPoint: NOW}))});
  if (searchParams.get('step') !== 'hour') return Response.json({rows: []});
  const suffix = searchParams.get('name').slice(CURRENT.metric.length);
  const jobs = JOBS.filter(job => !searchParams.has('label') || searchParams.has('label', `job=${job}`));
  if (searchParams.get('by') !== '*' && jobs.includes('absurd')) return Response.json({detail: 'overflow'}, {status: 409});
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
  const report = await traffic.report({count: 1, step: 'hour'});
  await traffic.addBuckets(report, report.services);
  const figures = report.services.map(({history}) => [history[0].job, total(history)]).map(([job, tally]) =>
    [job, formatValue(tally.requests), meanMs(tally), percentile95(tally).atMostMs]);
  assert.deepEqual(figures, [['', '10', 200, 250], ['absurd', '10', null, undefined], ['shop', '10', 200, 250]]);
  assert.deepEqual([...report.overflowing], ['absurd']);
});

for (const [status, want] of [[200, 2], [400, 1], [409, 1]]) {
  test(`the page reads ${want} of 2 conventions if a query for the minutes of Flask has the status ${status}`, async () => {
    const names = [CURRENT.metric, 'flask_http_request_duration_seconds'].map(metric => ({name: `${metric}_count`}));
    globalThis.sessionStorage = {getItem: () => null};
    globalThis.fetch = async text => {
      const url = new URL(text, 'http://localhost');
      if (url.searchParams.get('name') === names[1].name) return Response.json({rows: []}, {status});
      if (!url.pathname.endsWith('/names')) return respond(url);
      return Response.json({names: names.filter(({name}) => name.startsWith(url.searchParams.get('prefix')))});
    };
    const {conventions} = await Traffic.open('default', new AbortController().signal);
    assert.deepEqual(conventions.map(({metric}) => ({name: `${metric}_count`})), names.slice(0, want));
  });
}
