"""The transport of Client.

It uses urllib3's connections without its pools. Those can retry and normalize URLs, and have locks
that a forked process could inherit while another thread holds them.
"""

from __future__ import annotations

import io
import os
import socket
import threading
import time
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from http.client import HTTPException
from typing import Any, TypeVar, cast

from urllib3.connection import HTTPConnection
from urllib3.exceptions import HTTPError
from urllib3.util import wait_for_read

from ._gate import Gates
from ._share import Sharer
from ._transport import CONNECT_TIMEOUT, IDLE_TIMEOUT, Attempt, Queues, Response, Server

T = TypeVar("T")


def finish(call: Awaitable[T]) -> T:
    """Runs a coroutine that awaits only a BlockingTransport."""
    try:
        next(call.__await__())
    except StopIteration as stop:
        return cast(T, stop.value)
    raise AssertionError("a blocking call awaited something other than its transport")


class BlockingTransport:
    """A transport whose coroutines block the thread and never suspend, so they need no event loop."""

    def __init__(self) -> None:
        self._idle: dict[Server, deque[_Connection]] = defaultdict(deque)
        # By process ID. A forked process lacks the threads that hold its parent's turns and locks.
        self._queues: dict[int, Queues] = {}

    async def queues(self) -> Queues:
        pid = os.getpid()
        return self._queues.get(pid) or self._queues.setdefault(pid, Queues(Gates(), Sharer()))

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object] | None:
        try:
            threading.Thread(target=lambda: finish(work()), name="quipu-client", daemon=True).start()
        except RuntimeError as error:
            if str(error).startswith(("can't start new thread", "can't create new thread")):
                return None  # the interpreter has too many threads, or is exiting
            raise  # from a signal handler, so the thread may be running
        return lambda: None  # the thread ends with its attempt's deadline

    def new_waiter(self) -> _Waiter:
        return _Waiter()

    async def send(self, attempt: Attempt) -> None:
        idle = self._idle[attempt.request.server]
        if attempt.reconnect:
            _close_all(idle)
        try:
            attempt.start()
            connection = _take(idle) or _Connection(attempt)
            keep_alive = False
            try:
                keep_alive = connection.exchange(attempt)
            finally:
                if keep_alive:
                    idle.append(connection)
                else:
                    connection.close()
        except (OSError, HTTPException, HTTPError) as error:
            attempt.fail(error)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def close(self) -> None:
        for idle in list(self._idle.values()):
            _close_all(idle)


class _Waiter:
    """Is like a threading.Event that clears itself, at a fraction of the cost. It is set while its lock is free."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def wake(self) -> None:
        with suppress(RuntimeError):  # it was already set
            self._lock.release()

    async def wait(self, seconds: float) -> None:
        self._lock.acquire(timeout=min(max(seconds, 0), threading.TIMEOUT_MAX))


def _take(idle: deque[_Connection]) -> _Connection | None:
    with suppress(IndexError):
        while True:
            connection = idle.pop()
            if connection.is_usable():
                return connection
            connection.close()
    return None


def _close_all(idle: deque[_Connection]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop().close()


class _Connection:
    def __init__(self, attempt: Attempt) -> None:
        server = attempt.request.server
        self._pid = os.getpid()
        self._last_used = time.monotonic()
        self._http = HTTPConnection(server.host, server.port, timeout=min(attempt.remaining(), CONNECT_TIMEOUT))
        self._http.connect()
        self._socket: socket.socket = self._http.sock
        if server.tls:
            # HTTPSConnection would restart the timeout, and modify the application's context.
            with self._socket as plain:  # wrap_socket detaches it
                plain.settimeout(attempt.remaining())
                self._socket = server.tls.wrap_socket(plain, server_hostname=server.host)

    def is_usable(self) -> bool:
        if self._pid != os.getpid() or time.monotonic() - self._last_used > IDLE_TIMEOUT:
            return False
        return not wait_for_read(self._socket, timeout=0)  # it is readable if the server has closed it

    def close(self) -> None:
        self._socket.close()  # sends nothing if a parent process still has the socket

    def exchange(self, attempt: Attempt) -> bool:
        """Returns whether the server keeps the connection open."""
        request = attempt.request
        stream = self._http.sock = _DeadlineSocket(self._socket, attempt)
        attempt.start_sending()
        with suppress(ConnectionError):  # a server can refuse a large request before it has read it
            self._http.request(request.method, request.target, request.body, request.headers, preload_content=False)
        response = self._http.getresponse()
        if stream.at_eof:  # http.client takes that for the end of the headers
            raise ConnectionError("the response's headers are incomplete")
        if response.status < 200:  # http.client skips only 100, so the next call would read this call's response
            raise ConnectionError(f"got the interim status {response.status}")
        for chunk in response.stream(decode_content=False):
            attempt.receive(chunk)
        attempt.response = Response(response.status, response.headers)
        self._last_used = time.monotonic()
        keep_alive = not self._http.is_closed
        self._http.sock = None  # an idle connection must not hold the bodies
        return keep_alive


class _DeadlineSocket(io.RawIOBase):
    """A socket for http.client that limits each operation to the attempt's remaining time.

    An ordinary timeout restarts at each system call, so a slow peer could hold a call for hours.
    """

    def __init__(self, sock: socket.socket, attempt: Attempt) -> None:
        self._socket = sock
        self._attempt = attempt
        self.at_eof = False

    def sendall(self, data: bytes) -> None:
        unsent = memoryview(data)
        while unsent:
            self._socket.settimeout(self._attempt.remaining())
            unsent = unsent[self._socket.send(unsent) :]

    def readinto(self, buffer: Any) -> int:
        self._socket.settimeout(self._attempt.remaining())
        count = self._socket.recv_into(buffer)
        self.at_eof = count == 0
        return count

    def readable(self) -> bool:
        return True

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def settimeout(self, seconds: float) -> None:
        pass

    def close(self) -> None:
        pass  # http.client can call this before it reads the body
