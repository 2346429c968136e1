import assert from 'node:assert/strict';
import {test} from 'node:test';

import {loadReport, loadSubjects} from '../static/history.js';

const SELECTION = {tenant: 't', name: 'n', kind: 'counter', subject: '', by: '', step: 'day', range: '', at: ''};
const {signal} = new AbortController();

/** Serves events, each as [subject, date, value], on 2026-06-15. refuse(query) can return a problem instead. */
function serve(t, events, refuse = () => null) {
  t.mock.method(globalThis, 'fetch', async url => {
    if (url.includes('time-zone')) return Response.json({now: '2026-06-15T12:00:00Z', timeZone: 'UTC'});
    const query = Object.fromEntries(new URLSearchParams(url.split('?')[1]));
    const problem = refuse(query);
    if (problem) return Response.json(problem, {status: problem.status});
    const {subject, step, from = '1970-01-01', to} = query;
    const rows = events
      .filter(([who, date]) => (!subject || who === subject) && date >= from && date < to)
      .map(([, start, value]) => ({start, value}));
    return Response.json({step, from, to, rows});
  });
}

const load = changes => loadReport({...SELECTION, ...changes}, {}, signal);

async function summarize(changes) {
  const {from, to, rows} = (await load(changes)).report;
  return [from, to, rows.map(row => row.value)];
}

test('"Latest data" is the same range for every subject', async t => {
  const events = [
    ['ann', '2025-01-10', 2000],
    ['ann', '2025-03-10', 1000],
    ['bob', '2025-05-10', 5],
  ];
  serve(t, events);
  assert.deepEqual(await summarize({}), ['2025-03-01', '2025-06-01', [1000, 5]]);
  assert.deepEqual(await summarize({subject: 'ann'}), ['2025-03-01', '2025-06-01', [1000]]);
  events.push(['bob', '2026-04-10', 7]);
  assert.deepEqual(await summarize({}), ['2026-04-01', '2026-07-01', [7]]);
  assert.deepEqual(await summarize({subject: 'ann'}), ['2026-04-01', '2026-07-01', []]);
  assert.deepEqual(await summarize({at: '2026-01-01T00:00:00Z'}), ['2025-03-01', '2025-06-01', [1000, 5]]);
});

test('a report or a ranking that is too large names the limit', async t => {
  const detail = 'the report has more than 50000 rows; set limit to get it in pages';
  serve(t, [['ann', '2026-06-01', 1]], query => query.by && {status: 413, detail});
  await assert.rejects(load({by: 'label:a'}), {
    message: 'the report has more than 50000 rows. Choose a shorter range, another step or another grouping',
  });
  const {refusal} = await loadSubjects(await load({}), {top: 10, chartedCount: 0}, signal);
  assert.equal(refusal, 'the report has more than 50000 rows');
});

test('hours that were counted under other time zone rules are shown by day', async t => {
  serve(t, [['ann', '2026-06-01', 1]], query => query.step === 'hour' && {status: 400, field: 'step'});
  const {query, report, stepNote} = await load({step: 'hour'});
  assert.deepEqual([query.step, report.step, report.rows.length], ['day', 'day', 1]);
  assert.equal(stepNote, 'Some hours of this range were counted under other time zone rules, so it is shown by day.');
});
