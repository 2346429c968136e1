import assert from 'node:assert/strict';
import {test} from 'node:test';

import {chooseReadings, serviceID, serviceLabel} from '../static/conventions.js';
import {currentState} from '../static/minutes.js';
import {byUrgency, errorRateCell} from '../static/servicereport.js';
import {warningsOf} from '../static/servicewarnings.js';
import {NOW, hours, minutes, tally} from './fixture.js';

test('failing services come first', () => {
  const services = Object.entries({
    calm: {}, busy: {errors: 1}, down: {errors: 900}, degraded: {errors: 50}, unsure: {unknown: 100},
  }).map(([job, counts]) => ({
    id: serviceID('http', job), history: [],
    current: currentState(minutes([{requests: 1000, ...counts}]), [], NOW),
  }));
  const order = services.sort(byUrgency).map(({id}) => serviceLabel(id));
  assert.deepEqual(order, ['down', 'degraded', 'unsure', 'busy', 'calm']);
});

test('requests without a status are not shown as successes', () => {
  assert.equal(errorRateCell(tally({requests: 100})).text, '0%');
  assert.equal(errorRateCell(tally({requests: 100, errors: 2, unknown: 10})).text, '2–12%');
  const readings = chooseReadings(hours([{requests: 100, unknown: 4}, {requests: 100, unknown: 6}]));
  assert.match(warningsOf(readings, readings).join(), /^The outcome of 10 of the requests of shop is unknown/);
});

test('only an overflow without a service name concerns other services', () => {
  const shown = chooseReadings(hours([100]));
  const overflow = job => chooseReadings(hours([{requests: 3, overflowed: 3}], {job}));
  assert.deepEqual(warningsOf(shown, [...shown, ...overflow('web')]), []);
  assert.match(warningsOf(shown, [...shown, ...overflow('')]).join(), /left 3 .* can be too low/);
});
