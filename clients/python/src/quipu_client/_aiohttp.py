"""The transport of AsyncClient."""

from __future__ import annotations

import asyncio
import contextvars
import io
import os
import time
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from typing import Any

from ._gate import Gates
from ._share import Sharer
from ._transport import CONNECT_TIMEOUT, IDLE_TIMEOUT, Attempt, Queues, Response

try:
    import aiohttp
    from aiohttp.http import HttpProcessingError
    from yarl import URL
except ModuleNotFoundError as error:
    raise ImportError("AsyncClient needs aiohttp: install the extra quipu-client[async]") from error


class AsyncioTransport:
    async def queues(self) -> Queues:
        return (await self._current_pool()).queues

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object]:
        task = contextvars.Context().run(asyncio.create_task, work())  # it belongs to no caller's trace
        return task.cancel  # the loop itself keeps only a weak reference

    def new_waiter(self) -> _Waiter:
        return _Waiter()

    async def send(self, attempt: Attempt) -> None:
        pool = await self._current_pool()
        # The exchange has its own task, because a timeout in the caller's task can swallow a simultaneous cancellation.
        task = asyncio.create_task(pool.send(attempt))
        try:
            await asyncio.wait([task], timeout=attempt.deadline - time.monotonic())
            if task.done():
                task.result()
        finally:
            attempt.deadline = time.monotonic()  # even if the task misses its cancellation, it must not start to send
            task.cancel()

    async def _current_pool(self) -> _Pool:
        pools = _current_pools()
        pool = pools.get(self)
        if pool is None:
            pool = pools[self] = _Pool()
            await anext(pool.connector.shutdown_hook)
        return pool

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        pool = _current_pools().pop(self, None)
        if pool and not pool.connector.attempts:  # a busy pool closes when its last attempt drops it
            pool.connector.abort()
            await asyncio.sleep(0)  # the loop closes the sockets in its next iteration


def _current_pools() -> weakref.WeakKeyDictionary[AsyncioTransport, _Pool]:
    """Returns the pools of the running loop in this process.

    A pool refers to its loop, so the loop must be its only owner. Otherwise, a loop that the application drops without
    closing it would keep its files open for as long as the client lives.
    """
    # A forked process keeps its parent's pools: closing them would change the parent's epoll set.
    name = f"_quipu_client_pools_{os.getpid()}"
    attributes = vars(asyncio.get_running_loop())
    if name not in attributes:
        attributes[name] = weakref.WeakKeyDictionary()
    pools: weakref.WeakKeyDictionary[AsyncioTransport, _Pool] = attributes[name]
    return pools


class _Waiter:
    def __init__(self) -> None:
        self._future: asyncio.Future[None] | None = None

    def wake(self) -> None:
        if self._future is not None and not self._future.done():
            self._future.set_result(None)

    async def wait(self, seconds: float) -> None:
        # No other task runs between a caller's check and this wait, so an earlier wake need not be remembered.
        loop = asyncio.get_running_loop()
        self._future = loop.create_future()
        timer = loop.call_later(seconds, self.wake)
        try:
            await self._future
        finally:
            timer.cancel()


class _Pool:
    """The connections of one client on one event loop."""

    def __init__(self) -> None:
        self.queues = Queues(Gates(), Sharer())
        self.connector = _Connector()
        self._loop = asyncio.get_running_loop()

    def __del__(self) -> None:
        """Closes the connections, from any thread. It starts no task, because the loop may be about to end."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self.connector.release)

    async def send(self, attempt: Attempt) -> None:
        task = asyncio.current_task()
        self.connector.attempts[task] = attempt
        # A session that outlived its attempt would log an error when its loop is collected.
        session = aiohttp.ClientSession(
            connector=self.connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT),
            auto_decompress=False,
            trust_env=False,
        )
        try:
            await _exchange(session, attempt)
        except (OSError, aiohttp.ClientError, HttpProcessingError) as error:
            attempt.fail(error)
        finally:
            session.detach()
            del self.connector.attempts[task]


async def _exchange(session: aiohttp.ClientSession, attempt: Attempt) -> None:
    attempt.start()
    request = attempt.request
    scheme = "https" if request.server.tls else "http"
    async with session.request(
        request.method,
        URL(f"{scheme}://{request.server.authority}{request.target}", encoded=True),
        headers=request.headers,
        data=io.BytesIO(request.body) if request.body else None,  # aiohttp warns about large bytes
        ssl=request.server.tls or True,
        allow_redirects=False,
    ) as response:
        while chunk := await response.content.readany():
            attempt.receive(chunk)
        attempt.response = Response(response.status, response.headers)


class _Connector(aiohttp.TCPConnector):
    """Gives each attempt one connection. From then on, its request counts as sent."""

    def __init__(self) -> None:
        resolver = aiohttp.ThreadedResolver()  # unlike aiodns, it has nothing to close
        super().__init__(limit=0, resolver=resolver, keepalive_timeout=IDLE_TIMEOUT, use_dns_cache=False)
        self.attempts: dict[asyncio.Task[None] | None, Attempt] = {}
        self._used: weakref.WeakSet[Any] = weakref.WeakSet()
        self.shutdown_hook = self._abort_at_shutdown()

    async def _abort_at_shutdown(self) -> AsyncGenerator[None, None]:
        """asyncio has no callback for the end of a loop, but it then closes all started generators."""
        try:
            yield
        finally:
            self.abort()

    def abort(self) -> None:
        for protocol in self._used:
            protocol.abort()

    def release(self) -> None:
        """Is like abort, for a connector that will not be used again."""
        self.abort()
        with suppress(StopIteration):
            self.shutdown_hook.aclose().send(None)  # or asyncio would close it in a task

    async def connect(self, *args: Any, **kwargs: Any) -> aiohttp.connector.Connection:
        attempt = self.attempts[asyncio.current_task()]
        if attempt.sent:  # aiohttp is retrying a GET
            raise ConnectionError("the server closed the connection")
        connection = await super().connect(*args, **kwargs)
        while attempt.reconnect and connection.protocol in self._used:
            connection.close()
            connection = await super().connect(*args, **kwargs)
        self._used.add(connection.protocol)
        try:
            attempt.start_sending()
        except TimeoutError:
            connection.close()
            raise
        return connection

    def __del__(self, _warnings: object = None) -> None:
        """Logs nothing. If a loop ends without a shutdown, asyncio's finalizers close the sockets."""
