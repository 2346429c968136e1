// Counts for the scenario "run". The arguments are the name of a Prometheus client, and "inc" or "observe". It has the
// command "count" of counts.py, with the same answer.
const { createInterface } = require('node:readline');

const [client, call] = process.argv.slice(2);
const { Counter, Histogram } = require(client);

const labelNames = ['method', 'code', 'handler'];
const requests = new Counter({ name: 'requests_total', help: 'Requests.', labelNames });
const durations = new Histogram({ name: 'duration_seconds', help: 'Durations.', labelNames });

/**
 * @param {number} calls
 * @param {number} series
 */
function count(calls, series) {
  const handlers = Array.from({ length: series }, (_, i) => `/items/${i}`);
  for (let i = 0; i < calls; i++) {
    const labels = { method: 'GET', code: '200', handler: handlers[i % series] };
    if (call === 'inc') requests.inc(labels);
    else durations.observe(labels, 0.03);
  }
}

createInterface({ input: process.stdin }).on('line', (line) => {
  const [, calls, series] = line.split(' ').map(Number);
  const start = process.cpuUsage();
  count(calls, series);
  const { user, system } = process.cpuUsage(start);
  console.log((user + system) / 1e6);
});
