"""Exactly-once writes to Quipu with redis-py.

Every attempt carries the same request ID, so the client's own retries are safe too. If a function raises an error, the
write was applied at most once.
"""

import hashlib
import time
import uuid

import redis

RETRY_SECONDS = 60
RETRYABLE = ("UNKNOWN ", "BUSY ", "RATELIMIT ")  # redis-py has a class for TRYAGAIN


def once(client, *command):
    """Runs a write command exactly once, for example once(client, "INCRBY", "orders", 2)."""
    return _send(client, str(uuid.uuid4()), *command)


def eval_once(client, script, keys, args):
    """Runs a Lua script exactly once."""
    request_id = str(uuid.uuid4())
    sha = hashlib.sha1(script.encode()).hexdigest()
    try:
        return _send(client, request_id, "EVALSHA", sha, len(keys), *keys, *args)
    except redis.exceptions.NoScriptError:
        # Keep the request ID, because an earlier attempt may still be applied.
        return _send(client, request_id, "EVAL", script, len(keys), *keys, *args)


def _send(client, request_id, *command):
    deadline = time.monotonic() + RETRY_SECONDS
    delay = 0.01
    while True:
        try:
            return client.execute_command("QUIPU.ONCE", request_id, *command)
        except redis.RedisError as error:
            if not _is_retryable(error) or time.monotonic() > deadline:
                raise
        time.sleep(delay)
        delay = min(2 * delay, 1)


def _is_retryable(error):
    if isinstance(error, redis.AuthenticationError):  # a subclass of ConnectionError
        return False
    temporary = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.TryAgainError)
    return isinstance(error, temporary) or str(error).startswith(RETRYABLE)


class DjangoClient(redis.Redis):
    """A REDIS_CLIENT_CLASS for django-redis that makes cache.incr and cache.decr exact."""

    def eval(self, script, numkeys, *keys_and_args):
        try:
            return eval_once(self, script, keys_and_args[:numkeys], keys_and_args[numkeys:])
        except redis.ResponseError as error:
            # After a ResponseError, django-redis would use GET and SET, which loses concurrent increments.
            raise redis.RedisError(str(error)) from error
