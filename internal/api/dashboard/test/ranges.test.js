import assert from 'node:assert/strict';
import {test} from 'node:test';

import {closingStatus, coveredDates, datesOf, monthLabel, referenceTime, validDate} from '../static/ranges.js';

for (const [range, today, from, through] of [
  ['7', '2027-01-06', '2026-12-31', '2027-01-06'],
  ['7', '2026-03-30', '2026-03-24', '2026-03-30'], // daylight saving time begins
  ['365', '2028-12-31', '2028-01-02', '2028-12-31'],
  ['this-month', '2028-02-29', '2028-02-01', '2028-02-29'],
  ['last-month', '2027-01-01', '2026-12-01', '2026-12-31'],
  ['last-month', '2027-03-31', '2027-02-01', '2027-02-28'],
  ['', '2027-01-31', '2026-11-01', '2027-01-31'],
]) {
  test(`the range "${range}" on ${today} is the same for every step`, () => {
    for (const step of ['hour', 'day', 'month', 'total'])
      assert.deepEqual(datesOf({range, step}, today), {from, through});
  });
}

test('a report covers the dates before its end, whatever its offsets', () => {
  assert.deepEqual(coveredDates({from: '2026-03-01T00:00:00+01:00', to: '2026-04-01T00:00:00+02:00'}), {
    from: '2026-03-01',
    through: '2026-03-31',
  });
});

test('a month that is cut off names its days', () => {
  const dates = {from: '2026-12-31', through: '2027-02-06'};
  assert.deepEqual(
    ['2026-12', '2027-01', '2027-02'].map(month => monthLabel(month, dates)),
    ['2026-12 (day 31)', '2027-01', '2027-02 (days 1–6)'],
  );
});

test('a date must exist', () => {
  assert.deepEqual(['2028-02-29', '2027-02-29', '2027-13-01', '0001-01-01', 'x'].map(validDate), [
    '2028-02-29',
    '',
    '',
    '',
    '',
  ]);
});

test('a range is closed, open, or open from the closing time', () => {
  const report = {from: '2026-03-01T00:00:00+01:00', closed: false};
  assert.equal(closingStatus({...report, closed: true}, '2026-04-01T00:00:00+02:00'), 'Closed');
  assert.equal(closingStatus(report, undefined), 'Open');
  assert.equal(closingStatus(report, '2026-03-01T00:00:00+01:00'), 'Open');
  assert.equal(closingStatus(report, '2026-03-15T00:00:00+01:00'), 'Open from 2026-03-15');
  assert.equal(closingStatus(report, '2026-03-15T09:00:00+01:00'), 'Open from 2026-03-15 09:00');
});

test("the time in a link is read on the tenant's clock", () => {
  const calendar = {now: '2026-06-15T12:00:00+02:00', timeZone: 'Europe/Berlin'};
  assert.equal(referenceTime('', calendar), '2026-06-15 12:00:00');
  for (const at of ['2026-03-31T22:00:00.5Z', '2026-03-31T15:00:00-07:00', '2026-04-01T03:30:00 05:30']) {
    assert.equal(referenceTime(at, calendar), '2026-04-01 00:00:00');
  }
  for (const at of ['x', '2026-03-31', '2026-03-31T22:00:00', '2026-02-31T00:00:00Z', '2026-03-31T25:00:00Z']) {
    assert.throws(() => referenceTime(at, calendar), /"at" in the link is not valid/);
  }
});
