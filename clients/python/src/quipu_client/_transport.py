"""The interface between the rules in _call.py and the transports in _urllib3.py and _aiohttp.py."""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ._gate import Gates, Waiter

if TYPE_CHECKING:
    from ._share import Sharer

MAX_RESPONSE_BYTES = 64 << 20
CONNECT_TIMEOUT = 2.0
IDLE_TIMEOUT = 30.0

_TIMED_OUT = "timed out"


class Server(NamedTuple):
    host: str
    port: int
    authority: str  # the value of the Host header
    path: str  # the prefix of each request's target
    tls: ssl.SSLContext | None


class Batch(NamedTuple):
    """The body of a POST."""

    envelope: str | None  # the field that holds the entries; None for a bare array
    entries: bytes  # as JSON, separated by commas
    length: int  # the number of entries

    @property
    def size(self) -> int:
        return len(self.entries) + len(",")

    def encode(self) -> bytes:
        return b'{"%s":[%s]}' % (self.envelope.encode(), self.entries) if self.envelope else b"[%s]" % self.entries


def new_proxy_key() -> str:
    """Returns an Idempotency-Key that only tells load balancers that they may retry a batch."""
    return os.urandom(16).hex()


@dataclass
class Request:
    server: Server
    method: str
    target: str  # is already percent-encoded, and must not be normalized
    headers: dict[str, str] = field(repr=False)  # has the token
    body: bytes | None


@dataclass
class Response:
    status: int
    headers: Mapping[str, str] = field(repr=False)  # ignores case


@dataclass
class Attempt:
    """One request, which a transport sends at most once. It sets response only after the whole body has arrived."""

    request: Request
    timeout: float
    reconnect: bool  # whether to close the server's idle connections, and open a new one
    started: float | None = None  # when it began to wait for the server
    sent: bool = False  # whether any part of the request may have left this process
    response: Response | None = None
    body: bytearray = field(default_factory=bytearray, repr=False)
    results: list[Any] | None = None  # replaces body, if the attempt was part of a shared request
    repeated: bool = False  # whether a shared request was refused before, but may have been applied
    error: str = _TIMED_OUT  # why there is no response
    tls_mismatch: bool = False  # whether the server has an untrusted certificate, or no TLS

    def __post_init__(self) -> None:
        self.deadline = time.monotonic() + self.timeout

    @property
    def timed_out(self) -> bool:
        return self.response is None and self.error == _TIMED_OUT

    def remaining(self) -> float:
        seconds = self.deadline - time.monotonic()
        if seconds <= 0:
            raise TimeoutError
        return seconds

    def start(self) -> None:
        self.remaining()
        self.started = time.monotonic()

    def start_sending(self) -> None:
        self.remaining()  # the caller may already have been told that nothing was sent
        self.sent = True

    def receive(self, chunk: bytes) -> None:
        self.body += chunk
        if len(self.body) > MAX_RESPONSE_BYTES:
            raise ConnectionError(f"the response exceeds {MAX_RESPONSE_BYTES} bytes")

    def fail(self, error: Exception) -> None:
        """Keeps only a description, because an HTTP library's exception can hold or quote the token."""
        while isinstance(error.__cause__, OSError):
            error = error.__cause__
        if isinstance(error, TimeoutError):
            return
        self.error = type(error).__name__
        if isinstance(error, OSError):
            self.error += f": {error}"
        self.tls_mismatch = getattr(error, "reason", None) in ("CERTIFICATE_VERIFY_FAILED", "WRONG_VERSION_NUMBER")


class Queues(NamedTuple):
    """Where the calls of one process or event loop wait for each other."""

    gates: Gates
    sharer: Sharer


class Transport(Protocol):
    async def queues(self) -> Queues: ...

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object] | None:
        """Starts work in the background, and returns a function that tries to cancel it. Returns None if it cannot."""

    def new_waiter(self) -> Waiter: ...
    async def send(self, attempt: Attempt) -> None: ...
    async def sleep(self, seconds: float) -> None: ...
    async def close(self) -> None: ...
