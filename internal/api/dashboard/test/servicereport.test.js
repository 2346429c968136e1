import assert from 'node:assert/strict';
import {readFileSync} from 'node:fs';
import {test} from 'node:test';

import {changeCell, errorRateCell, p95Cell, shareOf} from '../static/figures.js';
import {listServices, statusCell} from '../static/servicerows.js';
import {KINDS, summarize, warningsOf} from '../static/servicewarnings.js';

const NOW = '2026-03-01T12:00:00Z';
const minutesAgo = minutes => new Date(Date.parse(NOW) - minutes * 60_000).toISOString();

/** Returns figures as the server sends them, with numbers as strings. */
const figures = values =>
  Object.fromEntries(
    Object.entries({requests: 1000, errors: 0, ...values}).map(([name, value]) => [
      name,
      ['number', 'bigint'].includes(typeof value) ? String(value) : value,
    ]),
  );

test('services that may be failing come first, then the silent and the slower ones', () => {
  const services = Object.entries({
    calm: {meanMs: 11},
    busy: {errors: 1},
    doubtful: {unknown: 1},
    down: {errors: 900, failing: true, meanMs: 90},
    degraded: {errors: 50, failing: true},
    partly: {errors: 2, failing: true, failingRoute: '/refund'},
    unsure: {unknown: 100, mayBeFailing: true},
    retired: {requests: 0, silentSince: minutesAgo(1500)},
    gone: {requests: 0, silentSince: minutesAgo(600)},
    stopped: {requests: 0, silentSince: minutesAgo(8)},
    lagging: {meanMs: 20},
    stalled: {meanMs: 200},
  }).map(([job, values]) => figures({job, protocol: 'http', ...values}));
  const baseline = {services: services.map(({job}) => figures({job, protocol: 'http', meanMs: 10}))};
  const rows = listServices({now: {at: NOW, step: 'minute', services}, range: {services: []}, baselines: [baseline]});
  assert.deepEqual(
    rows.map(row => `${row.label}|${statusCell(row.now, NOW).text}`),
    [
      'down|Failing',
      'degraded|Failing',
      'partly|Failing: /refund',
      'unsure|May be failing',
      'stopped|No data for 8 min',
      'gone|No data for 10 h',
      'stalled|',
      'lagging|',
      'retired|No data for 25 h',
      'calm|',
      'busy|',
      'doubtful|',
    ],
  );
});

test('a few slow requests do not make a service slower', () => {
  const before = figures({meanMs: 20, p95AtMostMs: 25});
  for (const [now, text, sortKey] of [
    [{meanMs: 400, p95AtMostMs: 500}, '×20 ×20', 20],
    [{meanMs: 400}, '×20 –', 20],
    [{meanMs: 10, p95AtMostMs: 25}, '×0.5 ×1.0', 0.5],
    [{requests: 30, meanMs: 400, p95AtMostMs: 25}, '×20 ×1.0', 1],
    [{requests: 19, meanMs: 400, p95AtMostMs: 10_000}, '–', null],
  ]) {
    const cell = changeCell(figures(now), [figures({requests: 19, meanMs: 1}), before]);
    assert.deepEqual([cell.text, cell.sortKey], [text, sortKey]);
  }
});

test('p95 is rounded in the direction in which it stays true', () => {
  assert.equal(p95Cell(figures({p95AtMostMs: 1234})).text, '≤ 1.24 s');
  assert.equal(p95Cell(figures({p95AboveMs: 1236})).text, '> 1.23 s');
  assert.equal(p95Cell(figures({p95AtMostMs: 0})).text, '≤ 0 ms');
});

test('requests without a status are not shown as successes', () => {
  assert.equal(errorRateCell(figures({requests: 100})).text, '0%');
  assert.equal(errorRateCell(figures({requests: 100, errors: 2, unknown: 10})).text, '2–12%');
  assert.equal(errorRateCell(figures({requests: 100, unrated: 100})).text, '–');
  const warnings = warningsOf([figures({job: 'shop', unknown: 10})]);
  assert.match(warnings[0].text, /^The outcome of 10 of the requests of shop is unknown/);
  assert.equal(summarize(warnings), 'Some figures may be incomplete, because of unknown outcomes');
});

test('an error rate is 0% only without errors, and 100% only without successes', () => {
  for (const [errors, requests, want] of [
    [0n, 10_000n, '0%'],
    [4n, 10_000n, '0.04%'],
    [1n, 100_000n, '0.001%'],
    [1n, 10n ** 18n, '<0.001%'],
    [1n, 3n, '33.3%'],
    [9994n, 10_000n, '99.9%'],
    [9996n, 10_000n, '99.96%'],
    [10n ** 18n - 1n, 10n ** 18n, '99.99%'],
    [7n, 7n, '100%'],
    [0n, 0n, '–'],
  ]) {
    assert.equal(shareOf(figures({requests, errors}), 'errors').text, want);
  }
  assert.equal(errorRateCell(figures({requests: 10_000, errors: 9996, unknown: 3})).text, '99.96–99.99%');
});

test('only an overflow without a service name concerns other services', () => {
  assert.match(warningsOf([figures({job: 'web', overflowed: 3})])[0].text, /from 3 of the requests of web/);
  assert.match(warningsOf([figures({job: '', overflowed: 3})])[0].text, /left 3 .* can be too low/);
});

test('each warning links to a section of a guide', () => {
  for (const {remedy} of KINDS) {
    const [, path, anchor] = remedy.match(/\/main\/(.*)#(.*)/);
    const guide = readFileSync(new URL(`../../../../${path}`, import.meta.url), 'utf8');
    assert.match(guide, new RegExp(`^#+ ${anchor.replaceAll('-', ' ')}$`, 'im'));
  }
});
