// Exactly-once writes for ioredis.
//
// Every command of an ioredis client passes through its sendCommand method, also in pipelines and transactions. once
// replaces that method, and sends each write as QUIPU.ONCE with an ID. That also makes it safe for ioredis to resend
// commands after it reconnects.
import { Command, type Pipeline, type Redis } from 'ioredis';
import { kExec } from 'ioredis/built/autoPipelining.js';
import { newId } from './encode.js';
import { BatchError, invalid, UnknownOutcomeError } from './errors.js';
import { checkOrder, WRITES } from './pipeline.js';
import { backoffMs, checkTimeout, DEFAULT_ATTEMPT_TIMEOUT_MS, DEFAULT_TIMEOUT_MS, wait } from './time.js';

const RETRYABLE = /^(UNKNOWN|TRYAGAIN|BUSY|RATELIMIT) /;

/** The buffer of a pipeline, or undefined for a single command. */
type Stream = Parameters<Redis['sendCommand']>[1];

export interface OnceOptions {
  /** The time limit of a write, including its retries. The default is 30 seconds. */
  timeoutMs?: number;
}

/**
 * Makes the writes of an ioredis client and of its duplicates exactly-once. It modifies and returns the client.
 *
 * A write that may have been applied fails with {@link UnknownOutcomeError}, and such a transaction with
 * {@link BatchError}. Refusals remain the errors of ioredis.
 */
export function once<T extends Redis>(redis: T, options: OnceOptions = {}): T {
  if (redis.isCluster) throw invalid('the client', 'must not be a Cluster: every Quipu node serves all keys');
  const interceptor = new Interceptor(redis, checkTimeout('timeoutMs', options.timeoutMs ?? DEFAULT_TIMEOUT_MS));
  redis.options.socketTimeout ??= DEFAULT_ATTEMPT_TIMEOUT_MS; // otherwise, ioredis never leaves a silent connection
  const { pipeline, multi } = redis;
  const duplicate = redis.duplicate.bind(redis);
  return Object.assign(redis, {
    sendCommand: (command: Command, stream: Stream) => interceptor.sendCommand(command, stream),
    pipeline: (...args: unknown[]) => interceptor.guard(Reflect.apply(pipeline, redis, args)),
    multi: (...args: unknown[]) => interceptor.guard(Reflect.apply(multi, redis, args)),
    duplicate: (override?: object) => once(duplicate(override), options),
  });
}

/** A command that ioredis sends in place of the caller's. It leaves the reply for that command to decode. */
class Substitute extends Command {
  /** How often ioredis has written the command to a connection. */
  sends = 0;

  override toWritable(socket: object): string | Buffer {
    this.sends++;
    return super.toWritable(socket);
  }
}

class Interceptor {
  readonly #redis: Redis;
  readonly #send: Redis['sendCommand'];
  readonly #timeoutMs: number;
  /** After a refused command, the rest of its pipeline is refused too, because it may depend on that command. */
  readonly #refusedPipelines = new WeakMap<object, Error>();
  /** The first commands of pipelines that are not safe to resend. */
  readonly #refusedCommands = new WeakMap<Command, Error>();
  /** The ID of each command since MULTI, or undefined for a read. ioredis submits a transaction synchronously. */
  #transaction: (string | undefined)[] | undefined;

  constructor(redis: Redis, timeoutMs: number) {
    this.#redis = redis;
    this.#send = redis.sendCommand.bind(redis);
    this.#timeoutMs = timeoutMs;
  }

  /** Makes a pipeline or transaction check all of its commands before it sends the first. */
  guard(pipeline: Pipeline): Pipeline {
    const exec = pipeline.exec.bind(pipeline);
    pipeline.exec = (...args) => {
      const commands: Command[] = Reflect.get(pipeline, '_queue');
      // An automatic pipeline holds concurrent calls, for which any order is correct.
      const refusal = kExec in pipeline ? undefined : checkOrder(commands);
      if (refusal) this.#refusedCommands.set(commands[0] as Command, refusal);
      return exec(...args);
    };
    return pipeline;
  }

  sendCommand(command: Command, stream: Stream): unknown {
    if (command instanceof Substitute) return this.#send(command, stream); // from a queue of ioredis
    const name = command.name.toLowerCase();
    const refusal = this.#refusal(name, command, stream);
    let reply: Promise<unknown>;
    if (refusal) {
      if (!stream) throw refusal; // also stops a caller that does not await the command
      this.#refusedPipelines.set(stream, refusal);
      // A pipeline sends nothing until it has data for each of its commands. DISCARD also ends any open transaction.
      this.#transaction = undefined;
      reply = this.#attempt(command, stream, 'discard', []).then(() => Promise.reject(refusal));
    } else if (WRITES.has(name)) {
      reply = this.#write(command, stream);
    } else if (name === 'multi') {
      this.#transaction = [];
      reply = this.#attempt(command, stream, name, []).then(({ result }) => unwrap(result));
    } else if (name === 'exec') {
      reply = this.#exec(command, stream);
    } else {
      if (!stream || name === 'discard') this.#transaction = undefined;
      this.#transaction?.push(undefined);
      return this.#send(command, stream);
    }
    reply.then(command.resolve, command.reject);
    return command.promise;
  }

  /** Returns an error if the command would behave differently when it is resent on a new connection. */
  #refusal(name: string, command: Command, stream: Stream): Error | undefined {
    const refuse = (remedy: string) => invalid(name.toUpperCase(), `would not survive a reconnection: ${remedy}`);
    if (name === 'watch') return refuse('use a script');
    if (name === 'multi' && !stream) return refuse('chain the commands, as in redis.multi().incr(key).exec()');
    if (name === 'select' && command.args[0] !== String(this.#redis.options.db)) return refuse('set the option db');
    return this.#refusedCommands.get(command) ?? (stream && this.#refusedPipelines.get(stream));
  }

  async #write(command: Command, stream: Stream): Promise<unknown> {
    // Given a new socket, a script of defineCommand turns into EVAL. Otherwise, ioredis would handle NOSCRIPT by
    // creating another command, which would get another ID.
    if (command.name === 'evalsha') command.toWritable({});
    const hasId = command.name.toLowerCase() === 'quipu.once';
    const args = hasId ? command.args : [newId(), command.name, ...command.args];
    const id = String(args[0]);
    if (stream) this.#transaction?.push(id);

    const deadline = performance.now() + this.#timeoutMs;
    let maybeApplied = false;
    for (let failures = 1; ; failures++) {
      const { result, resent } = await this.#attempt(command, stream, 'QUIPU.ONCE', args, deadline);
      if (!(result instanceof Error)) return result;
      if (resent || isUnknown(result)) maybeApplied = true;

      const delay = backoffMs(failures);
      const temporary = result.name !== 'ReplyError' || RETRYABLE.test(result.message);
      // Retrying one command of a pipeline would move it behind the others, or out of its transaction.
      if (!temporary || stream || this.#redis.status === 'end' || performance.now() + delay >= deadline) {
        throw maybeApplied ? new UnknownOutcomeError(id, result) : result;
      }
      await wait(delay);
    }
  }

  async #exec(command: Command, stream: Stream): Promise<unknown> {
    const ids = this.#transaction ?? [];
    this.#transaction = undefined;
    const { result, resent } = await this.#attempt(command, stream, 'exec', []);
    const isInDoubt = (reply: unknown) => reply instanceof Error && (resent || isUnknown(reply));

    if (Array.isArray(result)) {
      return result.map((reply, i) => (ids[i] && isInDoubt(reply) ? new UnknownOutcomeError(ids[i], reply) : reply));
    }
    const writes = ids.filter((id) => id !== undefined);
    if (writes.length > 0 && isInDoubt(result)) {
      throw new BatchError(
        writes.map((id) => ({ outcome: 'unknown', id, error: new UnknownOutcomeError(id, result) })),
      );
    }
    return unwrap(result);
  }

  /** Sends a substitute for a command. The result is its reply or its error. */
  async #attempt(
    command: Command,
    stream: Stream,
    name: string,
    args: Command['args'],
    deadline = performance.now() + this.#timeoutMs,
  ): Promise<{ result: unknown; resent: boolean }> {
    const substitute = new Substitute(name, args);
    // With these fields, ioredis avoids resending only a part of a pipeline.
    substitute.pipelineIndex = command.pipelineIndex;
    substitute.inTransaction = command.inTransaction;
    const reply = Promise.resolve(this.#send(substitute, stream)).catch((error: unknown) => error);
    const result = await wait(deadline - performance.now(), undefined, reply);
    return { result: result === undefined ? new Error('the command timed out') : result, resent: substitute.sends > 1 };
  }
}

function unwrap(result: unknown): unknown {
  if (result instanceof Error) throw result;
  return result;
}

/** Only the server can refuse a command. After any other error, the command may be in flight or still queued. */
function isUnknown(error: Error): boolean {
  return error.name !== 'ReplyError' || error.message.startsWith('UNKNOWN ');
}
