"""The redis-py client, through a proxy that injects faults into writes."""

import hashlib
import itertools
import select
import socket
import socketserver
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest
import redis
import redis.asyncio
from harness import DEAD_ADDRESS, PATIENCE, Node, Proxy

from quipu_client.redis import _WITHOUT_ID, DjangoRedis, Redis, UnknownOutcomeError, UnsupportedError

SCRIPT = "return redis.call('INCRBY', KEYS[1], ARGV[1])"
databases = itertools.count(1)


@dataclass
class Fault:
    applied: bool
    reply: bytes = b""  # if it is empty, the connection is closed


LOST_REQUEST = Fault(False)
LOST_REPLY = Fault(True)
NO_SCRIPT = Fault(False, b"-NOSCRIPT x\r\n")
DENIED = Fault(False, b"-NOPERM x\r\n")


class Relay(socketserver.BaseRequestHandler):
    """Relies on redis-py to send a small command or transaction in one piece."""

    server: Proxy

    def handle(self) -> None:
        host, port = self.server.upstream.split(":")
        with socket.create_connection((host, int(port))) as node, suppress(ConnectionError):
            while True:
                source = select.select([self.request, node], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                if source is node:
                    self.request.sendall(data)
                elif b"QUIPU.ONCE" not in data or not self.server.faults:
                    node.sendall(data)
                else:
                    fault = self.server.faults.pop(0)
                    if fault.applied:
                        node.sendall(data + b"PING\r\n")
                        with node.makefile("rb") as replies:
                            assert b"+PONG\r\n" in replies
                    if not fault.reply:
                        return
                    self.request.sendall(fault.reply)


@pytest.fixture
def proxy(node: Node) -> Iterator[Proxy]:
    with Proxy(Relay, node.resp) as proxy:
        yield proxy
        assert not proxy.faults


@pytest.fixture(params=[2, 3], ids=["RESP2", "RESP3"])
def client(proxy: Proxy, request: pytest.FixtureRequest) -> Iterator[Redis]:
    port = proxy.server_address[1]
    with Redis("127.0.0.1", port, next(databases), protocol=request.param, socket_timeout=PATIENCE) as client:
        yield client


@pytest.mark.parametrize(
    "fault",
    [LOST_REQUEST, LOST_REPLY, Fault(True, b"-UNKNOWN x\r\n")]
    + [Fault(False, b"-%s x\r\n" % code) for code in [b"TRYAGAIN", b"BUSY", b"RATELIMIT"]],
)
def test_retry_counts_once(client: Any, proxy: Proxy, fault: Fault) -> None:
    calls: list[tuple[Callable[[], object], object]] = [
        (lambda: client.set("c", 1, nx=True), True),
        (lambda: client.incr("c"), 2),
        (lambda: client.execute_command(b"incr c"), 3),
        (lambda: client.eval(SCRIPT, 1, "c", 1), 4),
        (lambda: client.incrbyfloat("c", 0.5), 4.5),
        (lambda: client.set("c", 7, get=True), b"4.5"),
        (lambda: client.pipeline(transaction=False).get("c").set("c", 0).incr("c").execute(), [b"7", True, 1]),
        (lambda: client.getdel("c"), b"1"),
    ]
    for call, want in calls:
        proxy.faults.append(fault)
        assert call() == want


def test_transaction(client: Any, proxy: Proxy) -> None:
    queued = b"+OK\r\n" + b"+QUEUED\r\n" * 3
    proxy.faults = [LOST_REQUEST, LOST_REPLY, Fault(False, queued + b"*3\r\n" + b"-BUSY x\r\n" * 3)]
    assert client.pipeline().incr("c").incr("c").expire("c", 3600).execute() == [1, 2, True]
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.pipeline().sadd("c", "x").execute()
    proxy.faults = [LOST_REPLY]
    client.retry_timeout = 0
    with pytest.raises(UnknownOutcomeError) as caught:
        client.pipeline().incr("c").incr("c").execute()
    pipeline = client.pipeline()
    for part in caught.value.parts:
        pipeline.execute_command("QUIPU.ONCE", part.id, "INCR", "c")
    assert pipeline.execute() == [3, 4]


def test_later_refusal_leaves_outcome_unknown(client: Any, proxy: Proxy) -> None:
    proxy.faults = [LOST_REPLY, DENIED]
    with pytest.raises(UnknownOutcomeError) as caught:
        client.incr("c")
    assert client.execute_command("QUIPU.ONCE", caught.value.id, "INCR", "c") == 1
    proxy.faults = [Fault(False, b"-BUSY x\r\n"), DENIED]
    with pytest.raises(redis.exceptions.NoPermissionError):
        client.incr("c")


def test_failure_to_connect_is_not_unknown() -> None:
    client: Any = Redis.from_url(f"redis://{DEAD_ADDRESS}")
    client.retry_timeout = 0
    with pytest.raises(redis.ConnectionError):
        client.incr("c")


def test_reloaded_script_keeps_its_id(client: Any, proxy: Proxy) -> None:
    client.eval(SCRIPT, 1, "c", 0)
    proxy.faults = [LOST_REPLY, NO_SCRIPT]
    with pytest.raises(UnknownOutcomeError):  # the client has not been given the source of this hash
        client.evalsha(hashlib.sha1(SCRIPT.encode()).hexdigest(), 1, "c", 1)
    proxy.faults = [LOST_REPLY, NO_SCRIPT]
    assert client.register_script(SCRIPT)(["c"], [1]) == 2


def test_unsafe_features_are_errors(client: Any) -> None:
    with pytest.raises(UnsupportedError, match="WATCH"):
        client.transaction(lambda pipeline: pipeline.incr("c"), "c")
    with pytest.raises(UnsupportedError, match="GET"):
        client.pipeline().get("c").incr("c").execute()
    with pytest.raises(UnsupportedError, match="asyncio"):
        Redis(connection_pool=redis.asyncio.ConnectionPool())
    for command in ["MULTI", "SELECT 1"]:
        with pytest.raises(redis.ResponseError, match="requires a write command"):
            client.execute_command(command)
    assert client.get("c") is None


def test_commands_without_id_match_the_server(client: Any) -> None:
    client.set_response_callback("COMMAND", list)
    other_than_writes = {name.decode().upper() for name, _, flags, *_ in client.command() if b"write" not in flags}
    stateful = {"AUTH", "DISCARD", "EXEC", "HELLO", "MULTI", "RESET", "SELECT", "UNWATCH", "WATCH"}
    assert other_than_writes - stateful == _WITHOUT_ID


def test_django_never_sees_a_response_error(client: Any, proxy: Proxy) -> None:
    django: Any = DjangoRedis(connection_pool=client.connection_pool)
    proxy.faults = [DENIED]
    with pytest.raises(redis.RedisError) as caught:
        django.eval(SCRIPT, 1, "c", 1)
    assert not isinstance(caught.value, redis.ResponseError)
    assert django.pipeline().set("a", 1).delete("a").execute() == [True, 1]
