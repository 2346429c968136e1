// An Express service in a cluster of two workers. run_shop_test.go describes its behavior.
const cluster = require('node:cluster');
const express = require('express');
const promBundle = require('express-prom-bundle');
const { AggregatorRegistry, Counter } = require('prom-client');

const starts = new Counter({ name: 'shop_starts_total', help: 'Starts of the master process.' });

if (cluster.isPrimary) {
  starts.inc();
  console.log(`master ${process.pid}`);
  cluster.fork();
  cluster.fork();
  cluster.on('exit', () => cluster.fork());
  express().get('/metrics', promBundle.clusterMetrics()).listen(process.env.METRICS_PORT, '127.0.0.1');
} else {
  new AggregatorRegistry(); // answers the primary's requests for this worker's metrics
  const handled = new Counter({
    name: 'shop_handled_total',
    help: 'Requests that reached their handler.',
    labelNames: ['handler'],
  });
  const app = express().use(promBundle({ autoregister: false, includePath: true }));
  for (const [handler, status] of Object.entries({ orders: 200, errors: 500 })) {
    app.post(`/${handler}`, (_, response) => {
      handled.inc({ handler });
      response.status(status).send(`${process.pid}`);
    });
  }
  app.listen(process.env.PORT, '127.0.0.1');
}
