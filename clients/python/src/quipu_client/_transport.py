"""The interface between the rules in _call.py and the transports in _urllib3.py and _aiohttp.py."""

import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from ._gate import Gates, Waiter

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


class Transport(Protocol):
    async def gates(self) -> Gates: ...
    def new_waiter(self) -> Waiter: ...
    async def send(self, attempt: Attempt) -> None: ...
    async def sleep(self, seconds: float) -> None: ...
    async def close(self) -> None: ...
