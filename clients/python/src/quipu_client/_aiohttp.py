"""The transport of AsyncClient."""

from __future__ import annotations

import asyncio
import io
import os
import time
import weakref
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Any

from ._transport import CONNECT_TIMEOUT, IDLE_TIMEOUT, MAX_CONNECTIONS, Attempt, Response, Server

try:
    import aiohttp
    from aiohttp.http import HttpProcessingError
    from yarl import URL
except ModuleNotFoundError as error:
    raise ImportError("AsyncClient needs aiohttp: install the extra quipu-client[async]") from error


class AsyncioTransport:
    def __init__(self) -> None:
        # A forked process keeps its parent's pools: closing them would change the parent's epoll set.
        self._pools: dict[tuple[int, asyncio.AbstractEventLoop], _Pool] = {}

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
        owner = (os.getpid(), asyncio.get_running_loop())
        pool = self._pools.get(owner)
        if pool is None:
            for pid, loop in list(self._pools):
                if loop.is_closed():
                    self._pools.pop((pid, loop), None)
            pool = self._pools[owner] = _Pool()
            await anext(pool.connector.shutdown_hook)
        return pool

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        pool = self._pools.pop((os.getpid(), asyncio.get_running_loop()), None)
        if pool and not pool.connector.attempts:  # a busy pool closes when its last attempt drops it
            pool.connector.abort()
            await asyncio.sleep(0)  # the loop closes the sockets in its next iteration


class _Pool:
    """The connections of one event loop in one process."""

    def __init__(self) -> None:
        self.connector = _Connector()
        self._slots: dict[Server, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(MAX_CONNECTIONS))
        self._session = aiohttp.ClientSession(
            connector=self.connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT),
            auto_decompress=False,
            trust_env=False,
        )
        weakref.finalize(self, _release, asyncio.get_running_loop(), self._session, self.connector)

    async def send(self, attempt: Attempt) -> None:
        task = asyncio.current_task()
        self.connector.attempts[task] = attempt
        try:
            async with self._slots[attempt.request.server]:
                await self._exchange(attempt)
        except (OSError, aiohttp.ClientError, HttpProcessingError) as error:
            attempt.fail(error)
        finally:
            del self.connector.attempts[task]

    async def _exchange(self, attempt: Attempt) -> None:
        attempt.start()
        request = attempt.request
        scheme = "https" if request.server.tls else "http"
        async with self._session.request(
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


def _release(loop: asyncio.AbstractEventLoop, session: aiohttp.ClientSession, connector: _Connector) -> None:
    """Closes a dropped pool, from any thread. It starts no task, because the loop may be about to end."""

    def close() -> None:
        connector.abort()
        with suppress(StopIteration):
            connector.shutdown_hook.aclose().send(None)  # or asyncio would close it in a task

    session.detach()  # or it logs "Unclosed client session"
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(close)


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
