// The services view: its controls, its refreshes and its empty state.

import {secret, shellURL} from './api.js';
import {RecentBreakdown, encodeFailing, rank} from './breakdown.js';
import {parseServiceID, serviceID, serviceLabel} from './conventions.js';
import {$, setEmpty, setText} from './dom.js';
import {withTenant} from './picker.js';
import {poll} from './poll.js';
import {ServiceReport} from './servicereport.js';
import {encodeOrder} from './servicerows.js';
import {fragment, navigate} from './state.js';
import {Traffic} from './traffic.js';

const RANGES = new Map([
  ['1h', {count: 1, step: 'hour'}],
  ['6h', {count: 6, step: 'hour'}],
  ['24h', {count: 24, step: 'hour'}],
  ['7d', {count: 7, step: 'day'}],
  ['30d', {count: 30, step: 'day'}],
]);
const DEFAULT_RANGE = '24h';

/** The parameters of a permalink that describe one service. */
const NO_MARKS = {failingRoutes: '', failingNodes: ''};

const REFRESH_MS = 3000;

/** A refresh reads every series of the range, and during an incident many people have the page open. */
const pauseAfter = durationMs => Math.min(10 * durationMs, 20_000);

export function mountServices(token, viewSignal) {
  let sortBy; // belongs to the current parameters
  const view = new ServiceReport(viewSignal, order => sortBy(order));
  $('range').addEventListener('change', () => navigate({range: $('range').value, charts: ''}));
  $('charts').addEventListener('change', () => navigate({charts: $('charts').value}));

  return withTenant(token, viewSignal, serviceParameters(null), (parameters, signal) => {
    const {tenant, at} = parameters;
    const range = RANGES.has(parameters.range) ? parameters.range : DEFAULT_RANGE;
    const byMinute = chartsByMinute(parameters);
    const selected = selectedService(parameters);
    const hrefWith = changes => fragment('services', {...parameters, ...changes});
    const hrefOf = id => hrefWith(serviceParameters(id));
    const name = selected === null ? 'Services' : serviceLabel(selected);
    $('range').value = range;
    $('charts').value = byMinute ? 'minutes' : 'range';
    $('all-services').hidden = selected === null;
    $('live').hidden = !at;
    $('permalink').hidden = true;
    setText($('service-status'), '');
    setText($('service-name'), name);
    document.title = selected === null ? 'Services · Quipu' : `${name} · Services · Quipu`;

    let shown; // the arguments of view.show
    const render = () => {
      $('all-services').href = hrefOf(null);
      $('live').href = hrefWith({at: '', first: '', ...NO_MARKS});
      view.sort(parameters);
      if (!shown) return;
      if (!shown.report.minutes) $('charts').value = 'range';
      $('permalink').hidden = Boolean(at);
      $('permalink').href = hrefWith({
        at: new Date(shown.report.now).toISOString().replace(/\.\d+/, ''),
        first: selected === null && encodeOrder(shown.report.services),
        failingRoutes: shown.breakdown && encodeFailing(shown.breakdown.routes),
        failingNodes: shown.breakdown && encodeFailing(shown.breakdown.nodes),
      });
      view.show(shown.report, {...shown, byMinute, first: parameters.first, hrefOf});
    };
    sortBy = order => {
      parameters = {...parameters, ...order};
      history.replaceState(history.state, '', hrefWith({})); // unlike navigate, this does not load the data again
      render();
    };
    render();

    const recent = new RecentBreakdown();
    poll(async ({reveal}) => {
      const job = selected === null ? undefined : parseServiceID(selected).job;
      const traffic = await Traffic.open(tenant, signal, {job, at});
      const report = await traffic.report(RANGES.get(range));
      const service = report.services.find(({id}) => id === selected);
      const found = selected === null ? report.services.length > 0 : Boolean(service);
      const breakdown = service && await readBreakdown(traffic, report, service, recent, at ? parameters : {});
      $('report').hidden = !found;
      setEmpty(found ? null : emptyMessage(tenant, selected, traffic.conventions.length > 0));
      if (!found) return;
      if (!shown) {
        shown = {report, service, breakdown};
        render();
        reveal();
      }
      const buckets = await traffic.addBuckets(report, service ? [service] : report.services);
      shown = {report, service, breakdown, buckets};
      render();
    }, {signal, regions: [$('results')], intervalMs: REFRESH_MS, pauseAfter});
  });
}

/** Returns the routes and nodes of a service as {routes, nodes, since, linked}. The first two are results of rank. */
async function readBreakdown(traffic, report, service, samples, {failingRoutes, failingNodes}) {
  const {range, hours} = await traffic.breakdown(service);
  const recent = samples.add({now: report.now, from: report.hours.from, hours}, service.current.catchingUp);
  const hasErrors = service.current.recent.errors > 0n;
  const nodes = range.nodes.some(tally => tally.name) ? range.nodes : [];
  return {
    routes: rank(range.routes, recent.routes, {noun: 'route', hasErrors, linked: failingRoutes}),
    nodes: rank(nodes, recent.nodes, {noun: 'node', hasErrors, linked: failingNodes}),
    since: recent.since,
    linked: Boolean(failingRoutes),
  };
}

/** The page opens with charts of the last hour. They follow a longer range once the user chooses one. */
function chartsByMinute({charts, range}) {
  if (charts) return charts === 'minutes';
  return !RANGES.has(range) || range === '1h';
}

/** Returns the ID of the service that the fragment selects, or null for the list. */
function selectedService({service = '', unnamed, grpc}) {
  return service || unnamed ? serviceID(grpc ? 'grpc' : 'http', service) : null;
}

/** Is the reverse of selectedService. A fragment omits empty values, so the empty name needs a parameter. */
function serviceParameters(id) {
  const {protocolID, job} = id === null ? {} : parseServiceID(id);
  return {service: job, unnamed: job === '', grpc: protocolID === 'grpc', ...NO_MARKS};
}

function emptyMessage(tenant, service, hasHistory) {
  if (tenant.startsWith('_')) return {title: 'No services', text: 'This tenant is reserved for Quipu.'};
  const title = hasHistory ? 'No requests in this range' : 'No services yet';
  if (service !== null) return {title, text: 'Choose a longer range, or check the name in the list of all services.'};
  const text = (hasHistory ? 'Choose a longer range, or start' : 'Start') +
    ' a service with OpenTelemetry’s HTTP or gRPC instrumentation and these settings, and send it a request.' +
    ' It appears here after its next export.' +
    (secret.get() ? ' The token needs the write permission.' : '') +
    ' For totals that also survive crashes, in Python, Node.js or Go, follow docs/use/metrics.md.';
  return {title, text, command: exporterSettings(tenant)};
}

/** Returns shell commands that point an OpenTelemetry SDK at a tenant. Unlike gRPC, OTLP/HTTP works wherever this page does. */
function exporterSettings(tenant) {
  const headers = [];
  if (tenant !== 'default') headers.push(`X-Scope-OrgID=${encodeURIComponent(tenant).replaceAll('!', '%21')}`);
  if (secret.get()) headers.push('Authorization=Bearer%20$QUIPU_TOKEN');
  const settings = [
    'OTEL_SERVICE_NAME=my-service',
    'OTEL_METRIC_EXPORT_INTERVAL=10000',
    'OTEL_TRACES_EXPORTER=none OTEL_LOGS_EXPORTER=none',
    'OTEL_EXPORTER_OTLP_METRICS_PROTOCOL=http/protobuf',
    `OTEL_EXPORTER_OTLP_METRICS_ENDPOINT=${shellURL('v1/metrics')}`,
  ];
  if (headers.length) settings.push(`OTEL_EXPORTER_OTLP_METRICS_HEADERS="${headers.join()}"`);
  return settings.map(setting => `export ${setting}`).join('\n');
}
