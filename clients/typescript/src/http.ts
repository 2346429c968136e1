// Sends requests over HTTP/1.1, with connections that belong to one client.
//
// The global fetch offers no way to close a connection that a gateway has dropped. Since Node.js 26 it also uses
// HTTP/2, so one such connection would hold up every request.
import http from 'node:http';
import https from 'node:https';
import type { Duplex } from 'node:stream';
import type { Fetch, TlsOptions } from './types.js';

const CONNECT_TIMEOUT_MS = 2000;
const IDLE_TIMEOUT_MS = 30_000;

export function newFetch(tls: TlsOptions = {}): Fetch {
  const options = { keepAlive: true, timeout: IDLE_TIMEOUT_MS, maxFreeSockets: 1000 };
  const plain = new http.Agent(options);
  const secure = new https.Agent({ ...tls, ...options });
  const lastUsed = new WeakMap<Duplex, number>();

  /** A gateway that has forgotten one connection has probably forgotten those that were idle at the time. */
  function closeIdle(agent: http.Agent, since: number): void {
    for (const socket of Object.values(agent.freeSockets).flat()) {
      if (socket && (lastUsed.get(socket) ?? 0) <= since) {
        socket.destroy();
        socket.emit('agentRemove'); // or the agent could hand it out until it has closed
      }
    }
  }

  return (url, { method, headers, body, signal }) =>
    new Promise((resolve, reject) => {
      const [protocol, agent] = url.startsWith('https:') ? [https, secure] : [http, plain];
      const start = performance.now();
      const request = protocol.request(url, { method, headers, signal, agent }, (response) => {
        lastUsed.set(response.socket, performance.now());
        const get = (name: string) => response.headers[name.toLowerCase()]?.toString() ?? null;
        resolve({ status: response.statusCode ?? 0, headers: { get }, body: response });
      });
      request.on('error', (error) => {
        closeIdle(agent, start);
        reject(error);
      });
      request.once('socket', (socket) => {
        if (!socket.connecting) return;
        // A gateway can answer and close while the body is still being sent. Node.js 20 would then crash the process.
        socket.on('error', () => {});
        const timedOut = () => request.destroy(Object.assign(new Error('connect timed out'), { syscall: 'connect' }));
        const timer = setTimeout(timedOut, CONNECT_TIMEOUT_MS);
        for (const event of ['connect', 'close']) socket.once(event, () => clearTimeout(timer));
      });
      request.end(body);
    });
}
