// The services view: its controls, its refreshes and its empty state.

import {secret, shellURL} from './api.js';
import {$, setEmpty, setText} from './dom.js';
import {withTenant} from './picker.js';
import {poll} from './poll.js';
import {ServiceReport} from './servicereport.js';
import {serviceLabel} from './servicerows.js';
import {fragment, navigate} from './state.js';
import {readTraffic} from './traffic.js';

const RANGES = new Map([
  ['1h', {count: 1, step: 'hour'}],
  ['6h', {count: 6, step: 'hour'}],
  ['24h', {count: 24, step: 'hour'}],
  ['7d', {count: 7, step: 'day'}],
  ['30d', {count: 30, step: 'day'}],
]);
const DEFAULT_RANGE = '24h';

const REFRESH_MS = 3000;

/** A service's routes can take a while to read, and during an incident many people have the page open. */
const pauseAfter = durationMs => Math.min(10 * durationMs, 20_000);

export function mountServices(token, viewSignal) {
  let sortBy; // belongs to the current parameters
  const view = new ServiceReport(viewSignal, order => sortBy(order));
  $('range').addEventListener('change', () => navigate({range: $('range').value, charts: ''}));
  for (const name of ['charts', 'compare']) $(name).addEventListener('change', () => navigate({[name]: $(name).value}));

  return withTenant(token, viewSignal, serviceParameters({}), (parameters, signal) => {
    const {tenant, at} = parameters;
    const range = RANGES.has(parameters.range) ? parameters.range : DEFAULT_RANGE;
    const selection = {
      tenant, at, ...selectedService(parameters), range: RANGES.get(range),
      byMinute: chartsByMinute(parameters), withYesterday: parameters.compare === 'yesterday',
    };
    const isList = selection.job === undefined;
    const hrefWith = changes => fragment('services', {...parameters, ...changes});
    const hrefOf = service => hrefWith(serviceParameters(service));
    $('range').value = range;
    $('charts').value = selection.byMinute ? 'minutes' : 'range';
    $('compare').value = selection.withYesterday ? 'yesterday' : '';
    $('all-services').hidden = isList;
    $('live').hidden = !at;
    $('permalink').hidden = true;
    setText($('service-status'), '');
    setText($('service-name'), isList ? 'Services' : serviceLabel(selection));
    document.title = isList ? 'Services · Quipu' : `${serviceLabel(selection)} · Services · Quipu`;

    let traffic;
    const render = () => {
      $('all-services').href = hrefOf({});
      $('live').href = hrefWith({at: ''});
      view.sort(parameters);
      if (!traffic) return;
      if (traffic.now.step !== 'minute') $('charts').value = 'range';
      $('permalink').hidden = Boolean(at);
      $('permalink').href = hrefWith({at: new Date(traffic.now.at).toISOString().replace(/\.\d+/, '')});
      view.show(traffic, selection, hrefOf);
    };
    sortBy = order => {
      parameters = {...parameters, ...order};
      history.replaceState(history.state, '', hrefWith({})); // unlike navigate, this does not load the data again
      render();
    };
    render();

    poll(async () => {
      const fresh = await readTraffic(selection, signal);
      const found = fresh.now.services.length + fresh.range.services.length > 0;
      $('report').hidden = !found;
      setEmpty(found ? null : emptyMessage(tenant, isList));
      traffic = found ? fresh : undefined;
      render();
    }, {signal, regions: [$('results')], intervalMs: REFRESH_MS, pauseAfter});
  });
}

/** The page opens with charts of the last hour. They follow a longer range once the user chooses one. */
function chartsByMinute({charts, range}) {
  if (charts) return charts === 'minutes';
  return !RANGES.has(range) || range === '1h';
}

/** Returns the {job, protocol, route} that the fragment selects, which are undefined for the list. */
function selectedService({service = '', unnamed, grpc, route}) {
  return service || unnamed ? {job: service, protocol: grpc ? 'grpc' : 'http', route} : {};
}

/** Is the reverse of selectedService. A fragment omits empty values, so the empty name needs a parameter. */
function serviceParameters({job, protocol, route}) {
  return {service: job, unnamed: job === '', grpc: protocol === 'grpc', route};
}

function emptyMessage(tenant, isList) {
  if (tenant.startsWith('_')) return {title: 'No services', text: 'This tenant is reserved for Quipu.'};
  const title = 'No requests in this range';
  if (!isList) return {title, text: 'Choose a longer range, or check the name in the list of all services.'};
  const text = 'Start a service with OpenTelemetry’s HTTP or gRPC instrumentation and these settings, and send it a request.' +
    ' It appears here after its next export. For services that stopped long ago, choose a longer range.' +
    (secret.get() ? ' The token needs the write permission.' : '') +
    ' For totals that also survive crashes, in Python, Node.js or Go, follow docs/use/metrics.md.';
  return {title: 'No services yet', text, command: exporterSettings(tenant)};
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
