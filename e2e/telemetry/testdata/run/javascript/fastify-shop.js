// A Fastify service in one process. run_shop_test.go describes its behavior.
const fastify = require('fastify');
const fastifyMetrics = require('fastify-metrics');

async function main() {
  const app = fastify();
  await app.register(fastifyMetrics);
  const { Counter } = app.metrics.client;
  new Counter({ name: 'shop_starts_total', help: 'Starts of the master process.' }).inc();
  console.log(`master ${process.pid}`);

  const handled = new Counter({
    name: 'shop_handled_total',
    help: 'Requests that reached their handler.',
    labelNames: ['handler'],
  });
  for (const [handler, status] of Object.entries({ orders: 200, errors: 500 })) {
    app.post(`/${handler}`, (_, reply) => {
      handled.inc({ handler });
      reply.code(status).send(`${process.pid}`);
    });
  }
  await app.listen({ port: Number(process.env.PORT), host: '127.0.0.1' });
}

main();
