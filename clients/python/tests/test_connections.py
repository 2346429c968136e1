"""Deadlines, cancellation, concurrency, forks and TLS."""

import asyncio
import gc
import multiprocessing
import select
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from harness import DEAD_ADDRESS, PATIENCE, QUIPU, Connect, Exchange, Node, Proxy, forward, refuse, run_node

from quipu_client import (
    AccessDeniedError,
    AsyncClient,
    Client,
    InvalidError,
    QuipuError,
    UnavailableError,
    UnknownOutcomeError,
    new_id,
)


@pytest.mark.parametrize("limit", ["timeout", "attempt_timeout"])
@pytest.mark.parametrize("start", [b"Slow: ", b"Content-Length: 999999\r\n\r\n"], ids=["header", "body"])
def test_deadline_ends_a_slow_response(connect: Connect, proxy: Proxy, limit: str, start: bytes) -> None:
    outlasted = threading.Event()

    def drip(exchange: Exchange) -> None:
        exchange.wfile.write(b"HTTP/1.1 200 OK\r\n" + start)
        for _ in range(PATIENCE * 25):
            if select.select([exchange.connection], [], [], 0.01)[0]:
                return  # the client has left
            exchange.wfile.write(b"x")
        outlasted.set()

    proxy.faults = [drip] + [refuse(403)] * 1000
    with pytest.raises(QuipuError) as caught:
        connect(proxy.address, **{limit: 0.2}).add("c")
    assert not outlasted.is_set()
    if proxy.requests:  # on a stalled machine, the deadline can pass before anything is sent
        assert isinstance(caught.value, UnknownOutcomeError)


def test_response_size_is_limited(client: Client, proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quipu_client._transport.MAX_RESPONSE_BYTES", 10)
    proxy.faults = [forward, refuse(403)]
    with pytest.raises(UnknownOutcomeError):
        client.add("c")


def test_cancellation(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quipu_client._transport.MAX_CONNECTIONS", 1)
    client = AsyncClient(proxy.address, tenant=new_id(), timeout=PATIENCE, attempt_timeout=PATIENCE)
    applied = threading.Event()
    causes = []

    def hold_response(exchange: Exchange) -> None:
        exchange.ask_node()
        applied.set()
        exchange.rfile.read()

    async def add() -> None:
        try:
            await client.add("c")
        except asyncio.CancelledError as cancellation:
            causes.append(cancellation.__cause__)
            raise

    async def main() -> None:
        async with client:
            sent = asyncio.create_task(add())
            queued = asyncio.create_task(add())
            assert await asyncio.to_thread(applied.wait, PATIENCE)
            for task in queued, sent:
                task.cancel()
                await asyncio.wait([task])
                assert task.cancelled()
            not_applied, unknown = causes
            assert isinstance(not_applied, UnavailableError)
            assert isinstance(unknown, UnknownOutcomeError)
            await client.add("c", id=unknown.id)
            assert await client.get("c") == 1

    proxy.faults = [hold_response]
    asyncio.run(main())


@pytest.mark.parametrize("waited", [0.09, 0.11])
def test_canceled_call_leaves_a_hung_node(
    node: Node, proxy: Proxy, monkeypatch: pytest.MonkeyPatch, waited: float
) -> None:
    hung = threading.Event()
    start = time.monotonic()
    monkeypatch.setattr("quipu_client._call.time", SimpleNamespace(monotonic=lambda: start + waited * hung.is_set()))

    def hang(exchange: Exchange) -> None:
        hung.set()
        exchange.rfile.read()

    async def main() -> None:
        async with AsyncClient([proxy.address, node.http], timeout=PATIENCE, attempt_timeout=PATIENCE) as client:
            task = asyncio.create_task(client.get("c"))
            assert await asyncio.to_thread(hung.wait, PATIENCE)
            task.cancel()
            await asyncio.wait([task])
            await client.get("c")

    proxy.faults = [hang]
    asyncio.run(main())
    assert len(proxy.requests) == (1 if waited > 0.1 else 2)


def test_threads(node: Node) -> None:
    with Client(node.http, tenant=new_id()) as client, ThreadPoolExecutor(16) as threads:
        assert sorted(threads.map(client.add, ["c"] * 150)) == list(range(1, 151))


def test_tasks_on_successive_loops(node: Node) -> None:
    client = AsyncClient(node.http, tenant=new_id())

    async def add_many() -> list[Any]:
        return sorted(await asyncio.gather(*(client.add("c") for _ in range(120))))

    assert asyncio.run(add_many()) + asyncio.run(add_many()) == list(range(1, 241))


@pytest.mark.filterwarnings("ignore:.*multi-threaded")
def test_fork(client: Any, proxy: Proxy) -> None:
    def in_child() -> None:
        if not isinstance(client, Client):
            client.loop = asyncio.new_event_loop()
        client.add("c")
        client.close()
        gc.collect()  # must not disturb the parent's connection

    client.add("c")
    child = multiprocessing.get_context("fork").Process(target=in_child, daemon=True)
    child.start()
    child.join(PATIENCE)
    assert child.exitcode == 0
    assert client.add("c") == 3
    before, forked, after = proxy.client_ports
    assert before == after != forked
    assert len({request[0]["id"][-12:] for request in proxy.requests}) == 3  # the random part


def test_tls_and_token(connect: Connect, node: Node, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def run(program: str, args: str) -> str:
        return subprocess.check_output([program, *args.split()], cwd=tmp_path, text=True).strip()

    run(
        "openssl",
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout key -out cert "
        "-subj /CN=test -addext subjectAltName=IP:127.0.0.1",
    )
    token = run(QUIPU, "token create test --auth-file tokens --permission write --all-tenants")
    tls = ssl.create_default_context(cafile=tmp_path / "cert")
    caplog.set_level("DEBUG")
    with run_node(tmp_path, "--tls-cert=cert", "--tls-key=key", "--auth-file=tokens") as secure:
        with pytest.raises(UnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
            connect(f"https://{secure.http}", token=token).add("c")
        with pytest.raises(UnavailableError, match="SSL"):
            connect(node.http, tls=tls).add("c")
        assert "attempt 5 failed" not in caplog.text
        with pytest.raises(AccessDeniedError):
            connect(secure.http, tls=tls).add("c")
        assert connect([DEAD_ADDRESS, secure.http], tls=tls, token=token).add("c") == 1
    assert token not in caplog.text


def test_bad_configuration() -> None:
    addresses = ["", [], "host", "host:99999", "a..b:1", "ftp://host", "http://host?a", "http://user:secret@host"]
    configurations: list[dict[str, Any]] = [
        *({"servers": address} for address in addresses),
        {"servers": "http://host", "tls": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)},
        {"token": "secret\n"},
        {"timeout": 0},
        {"attempt_timeout": float("nan")},
    ]
    for configuration in configurations:
        with pytest.raises(InvalidError) as caught:
            Client(**configuration)
        assert "secret" not in str(caught.value)
