"""Sends one attempt, with blocking I/O or with asyncio. The rules for retries are in _call.py.

Each connection is an httpx transport of its own, which one attempt uses at a time. A failed attempt can therefore
discard its connection in any state, and a forked process inherits no lock that another thread holds.
"""

import asyncio
import os
import ssl
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

import httpx

MAX_CONNECTIONS = 100
MAX_RESPONSE_BYTES = 64 << 20
_CONNECT_TIMEOUT = 2.0
_WRITE_BYTES = 4096
_ONE_CONNECTION = httpx.Limits(max_connections=1, keepalive_expiry=30)
_NETWORK_ERRORS = (httpx.TransportError, ssl.SSLError)


@dataclass
class Attempt:
    """One request to one server. A transport sets either response and body, or error."""

    request: httpx.Request
    timeout: float
    reconnect: bool  # whether to close the idle connections, and open a new one
    started: float | None = None  # when it began to wait for the server
    sent: bool = False  # whether any part of the request may have left this process
    response: httpx.Response | None = None
    body: bytearray = field(default_factory=bytearray, repr=False)
    error: Exception = field(default_factory=lambda: httpx.TimeoutException("timed out"))

    def __post_init__(self) -> None:
        self.deadline = time.monotonic() + self.timeout

    @property
    def timed_out(self) -> bool:
        return self.response is None and isinstance(self.error, httpx.TimeoutException)

    def start(self) -> None:
        seconds = self.remaining()
        self.started = time.monotonic()
        self.request.extensions["timeout"] = httpx.Timeout(seconds, connect=min(seconds, _CONNECT_TIMEOUT)).as_dict()

    def remaining(self) -> float:
        seconds = self.deadline - time.monotonic()
        if seconds <= 0:
            raise httpx.TimeoutException("timed out")
        return seconds

    def observe(self, event: str) -> None:
        """Handles an event of httpx's trace extension."""
        if event.endswith(".send_request_headers.started"):
            self.remaining()  # the caller may already have been told that nothing was sent
            self.sent = True

    def receive(self, chunk: bytes) -> None:
        self.body += chunk
        if len(self.body) > MAX_RESPONSE_BYTES:
            raise httpx.ReadError(f"the response exceeds {MAX_RESPONSE_BYTES} bytes")


class Transport(Protocol):
    def __init__(self, tls: ssl.SSLContext) -> None: ...
    async def send(self, attempt: Attempt) -> None: ...
    async def sleep(self, seconds: float) -> None: ...
    async def close(self) -> None: ...


class BlockingTransport:
    """A transport whose coroutines block the thread and never suspend, so they need no event loop."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._idle: deque[_BlockingConnection] = deque()

    async def send(self, attempt: Attempt) -> None:
        if attempt.reconnect:
            await self.close()
        connection = self._take()
        try:
            connection.exchange(attempt)
        except _NETWORK_ERRORS as error:
            attempt.error = error
        finally:
            if attempt.response is not None and len(self._idle) < MAX_CONNECTIONS:
                self._idle.append(connection)
            else:
                connection.http.close()

    def _take(self) -> "_BlockingConnection":
        with suppress(IndexError):
            while True:
                connection = self._idle.pop()
                if connection.pid == os.getpid():
                    return connection
                connection.http.close()  # sends nothing, so the parent process can still use the socket
        return _BlockingConnection(self._tls)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def close(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop().http.close()


class _BlockingConnection:
    def __init__(self, tls: ssl.SSLContext) -> None:
        self.http = httpx.HTTPTransport(verify=tls, limits=_ONE_CONNECTION)
        self.pid = os.getpid()

    def exchange(self, attempt: Attempt) -> None:
        self._attempt = attempt
        try:
            attempt.start()
            attempt.request.extensions["trace"] = self._trace
            response = self.http.handle_request(attempt.request)
            for chunk in response.iter_raw():
                attempt.receive(chunk)
            attempt.response = response
        finally:
            del self._attempt  # an idle connection must not hold the bodies

    def _trace(self, event: str, info: dict[str, Any]) -> None:
        self._attempt.observe(event)
        if event in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
            self._enforce_deadline(info["return_value"])

    def _enforce_deadline(self, stream: Any) -> None:
        """Limits each operation on an httpcore.NetworkStream to the remaining time.

        httpx restarts its timeout at each system call, so a slow peer could otherwise hold a call for hours.
        """
        read, write, start_tls = stream.read, stream.write, stream.start_tls

        def write_in_pieces(buffer: bytes, timeout: float | None = None) -> None:
            for start in range(0, len(buffer), _WRITE_BYTES):
                write(buffer[start : start + _WRITE_BYTES], self._attempt.remaining())

        stream.write = write_in_pieces
        stream.read = lambda max_bytes, timeout=None: read(max_bytes, self._attempt.remaining())
        stream.start_tls = lambda **options: start_tls(**options | {"timeout": self._attempt.remaining()})


class AsyncioTransport:
    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._pool: _AsyncioPool | None = None

    async def send(self, attempt: Attempt) -> None:
        if attempt.reconnect:
            await self.close()
        # The exchange has its own task, because a timeout in the caller's task can swallow a simultaneous cancellation.
        task = asyncio.create_task(self._current_pool().send(attempt))
        try:
            await asyncio.wait([task], timeout=attempt.deadline - time.monotonic())
            if task.done():
                task.result()
        finally:
            attempt.deadline = time.monotonic()  # even if the task misses its cancellation, it must not start to send
            task.cancel()

    def _current_pool(self) -> "_AsyncioPool":
        owner = (os.getpid(), asyncio.get_running_loop())
        pool = self._pool
        if pool is None or pool.owner != owner:
            # Only their own loop may close the previous connections, so they are left to the garbage collector.
            pool = self._pool = _AsyncioPool(owner, self._tls)
        return pool

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        idle = self._current_pool().idle
        while idle:
            await idle.pop().aclose()


class _AsyncioPool:
    """The connections of one event loop in one process."""

    def __init__(self, owner: object, tls: ssl.SSLContext) -> None:
        self.owner = owner
        self.idle: list[httpx.AsyncHTTPTransport] = []
        self._tls = tls
        self._slots = asyncio.Semaphore(MAX_CONNECTIONS)

    async def send(self, attempt: Attempt) -> None:
        async with self._slots:
            http = self.idle.pop() if self.idle else httpx.AsyncHTTPTransport(verify=self._tls, limits=_ONE_CONNECTION)
            try:
                attempt.start()
                seconds = attempt.remaining()
                with suppress(asyncio.TimeoutError):  # a timeout is the attempt's default error
                    await asyncio.wait_for(self._exchange(http, attempt), seconds)
            except _NETWORK_ERRORS as error:
                attempt.error = error
            finally:
                if attempt.response is not None:
                    self.idle.append(http)
                else:
                    await http.aclose()

    @staticmethod
    async def _exchange(http: httpx.AsyncHTTPTransport, attempt: Attempt) -> None:
        async def trace(event: str, info: object) -> None:
            attempt.observe(event)

        attempt.request.extensions["trace"] = trace
        response = await http.handle_async_request(attempt.request)
        async for chunk in response.aiter_raw():
            attempt.receive(chunk)
        attempt.response = response
