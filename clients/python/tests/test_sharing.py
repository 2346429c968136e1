"""Concurrent calls share requests. Each test holds a first request, so that the later calls wait in one group."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
from harness import FORBIDDEN, PATIENCE, Exchange, Fault, Proxy, forward, lose_request, lose_response, replace_response

from quipu_client import (
    AsyncClient,
    Client,
    Event,
    InvalidError,
    QuipuError,
    Quota,
    UnavailableError,
    UnknownOutcomeError,
    new_id,
)

Calls = list[Callable[[Any], Any]]


@pytest.fixture(autouse=True)
def groups_of_four(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a group wait until the first request has ended, or until a fifth call finds it full."""
    monkeypatch.setattr("quipu_client._share.MAX_IN_FLIGHT", 1)
    monkeypatch.setattr("quipu_client._share.MAX_GROUP_WAIT", PATIENCE)
    monkeypatch.setattr("quipu_client._share.MAX_GROUP_ENTRIES", 4)


@contextmanager
def first_request_held(proxy: Proxy, *later_faults: Fault) -> Iterator[threading.Event]:
    """Holds the first request until the second has arrived. The event is set when the first has arrived."""
    first, second = threading.Event(), threading.Event()

    def hold(exchange: Exchange) -> None:
        first.set()
        second.wait(PATIENCE)
        forward(exchange)

    def release(exchange: Exchange) -> None:
        second.set()
        (later_faults[0] if later_faults else forward)(exchange)

    proxy.faults = [hold, release, *later_faults[1:]]
    yield first
    assert not proxy.faults


def together(client: Any, proxy: Proxy, calls: Calls, *faults: Fault) -> list[Any]:
    """Makes six calls, and returns their results or errors. Four of the last five share the second request."""
    assert len(calls) == 6

    async def gather() -> list[Any]:
        first = asyncio.create_task(calls[0](client.client))
        assert await asyncio.to_thread(arrived.wait, PATIENCE)
        return await asyncio.gather(first, *(call(client.client) for call in calls[1:]), return_exceptions=True)

    with first_request_held(proxy, *faults) as arrived:
        if not isinstance(client, Client):
            return list(client.loop.run_until_complete(gather()))
        with ThreadPoolExecutor(len(calls)) as threads:
            futures = [threads.submit(calls[0], client)]
            assert arrived.wait(PATIENCE)
            futures += [threads.submit(call, client) for call in calls[1:]]
        return [future.exception() or future.result() for future in futures]


def add(client: Any) -> Any:
    return client.add("c")


def test_each_call_gets_its_result(client: Client, proxy: Proxy) -> None:
    results = together(client, proxy, [lambda c, n=n: c.add(f"c{n}", n) for n in range(6)])  # type: ignore[misc]
    assert results == list(range(6))
    assert [len(request) for request in proxy.requests] == [1, 4, 1]


def test_events_and_quotas(client: Client, proxy: Proxy) -> None:
    together(client, proxy, [lambda c: c.send_events([Event("calls", id=new_id())])] * 6)
    results = together(client, proxy, [lambda c: c.consume([Quota("q", "total", limit=3)])] * 6)
    assert sum(isinstance(result, QuipuError) for result in results) == 3
    assert [len(next(iter(request.values()))) for request in proxy.requests] == [1, 4, 1] * 2
    assert client.get("calls") == 6


@pytest.mark.parametrize("fault", [lose_request, lose_response, replace_response(200, b"[]"), FORBIDDEN])
def test_members_repeat_a_failed_request(client: Client, proxy: Proxy, fault: Fault) -> None:
    assert sorted(together(client, proxy, [add] * 6, fault)) == [1, 2, 3, 4, 5, 6]
    assert client.get("c") == 6


def test_malformed_member(client: Client, proxy: Proxy) -> None:
    results = together(client, proxy, [add, lambda c: c.add("x" * 513), add, lambda c: c.add("x" * 513), add, add])
    assert [isinstance(result, InvalidError) for result in results] == [False, True, False, True, False, False]
    assert client.get("c") == 4


def test_refusal_after_a_balancer_retried(client: Client, proxy: Proxy) -> None:
    def refuse_retry(exchange: Exchange) -> None:
        exchange.ask_node()
        exchange.reply(403, b"", {"Quipu-Retried": "true"})

    results = together(client, proxy, [add] * 6, refuse_retry, *[FORBIDDEN] * 5)
    assert sum(isinstance(result, UnknownOutcomeError) for result in results) == 4
    assert client.get("c") == 5


@pytest.mark.parametrize("interruption", [KeyboardInterrupt(), RuntimeError("from a signal handler")])
def test_interrupted_start(proxy: Proxy, monkeypatch: pytest.MonkeyPatch, interruption: BaseException) -> None:
    """Interrupts the caller that starts the thread of a shared request. The request is sent all the same."""
    start = threading.Thread.start

    def interrupted_start(thread: threading.Thread) -> None:
        start(thread)
        if thread.name == "quipu-client":
            raise interruption

    monkeypatch.setattr(threading.Thread, "start", interrupted_start)
    with Client(proxy.address, tenant=new_id(), timeout=PATIENCE, attempt_timeout=PATIENCE) as client:
        results = together(client, proxy, [add] * 6)
        results.remove(interruption)
        assert sorted(results) == [1, 2, 3, 4, 5]
        assert client.get("c") == 5


def test_no_thread_can_start(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    start = threading.Thread.start

    def failing_start(thread: threading.Thread) -> None:
        if thread.name == "quipu-client":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", failing_start)
    with Client(proxy.address, tenant=new_id(), timeout=PATIENCE, attempt_timeout=PATIENCE) as client:
        assert sorted(together(client, proxy, [add] * 6)) == [1, 2, 3, 4, 5, 6]


def test_cancellations(proxy: Proxy) -> None:
    """Cancels one call while it waits in a group, and one while its group is in flight."""
    client = AsyncClient(proxy.address, tenant=new_id(), timeout=PATIENCE, attempt_timeout=PATIENCE)
    applied, canceled = threading.Event(), threading.Event()

    def hold_response(exchange: Exchange) -> None:
        response = exchange.ask_node()
        applied.set()
        canceled.wait(PATIENCE)
        exchange.reply(*response)

    async def add(amount: int) -> BaseException | None:
        try:
            await client.add("c", amount)
        except asyncio.CancelledError as cancellation:
            return cancellation.__cause__
        return None

    async def main() -> None:
        async with client:
            first, unsent, sent, *others = (asyncio.create_task(add(amount)) for amount in [1, 10, 100, 1000, 1000])
            await asyncio.sleep(0)  # lets the calls join
            unsent.cancel()
            assert await asyncio.to_thread(applied.wait, PATIENCE)
            sent.cancel()
            unknown = await sent
            canceled.set()

            assert await asyncio.gather(first, *others) == [None] * 3
            assert isinstance(await unsent, UnavailableError)
            assert isinstance(unknown, UnknownOutcomeError)
            assert [len(request) for request in proxy.requests] == [1, 3]
            await client.add("c", 100, id=unknown.id)
            assert await client.get("c") == 2101

    proxy.faults = [forward, hold_response]
    asyncio.run(main())


def test_member_outlasts_an_impatient_one(proxy: Proxy) -> None:
    client = AsyncClient(proxy.address, tenant=new_id(), timeout=PATIENCE, attempt_timeout=PATIENCE)
    gave_up = threading.Event()

    def respond_late(exchange: Exchange) -> None:
        gave_up.wait(PATIENCE)
        forward(exchange)

    async def impatient() -> None:
        with pytest.raises((UnknownOutcomeError, UnavailableError)):
            await client.add("impatient", timeout=0.5)
        gave_up.set()

    async def main() -> None:
        async with client:
            first, _, patient = await asyncio.gather(client.add("c"), impatient(), client.add("c"))
            assert [first, patient] == [1, 2]

    proxy.faults = [forward, respond_late]
    asyncio.run(main())
    assert len(proxy.requests) == 2


def test_several_event_loops(proxy: Proxy) -> None:
    client = AsyncClient(proxy.address, tenant=new_id(), timeout=PATIENCE, attempt_timeout=PATIENCE)

    async def add_many() -> list[Any]:
        return await asyncio.gather(*(client.add("c") for _ in range(21)))

    with ThreadPoolExecutor(4) as threads:
        results = threads.map(lambda _: asyncio.run(add_many()), range(8))
    assert sorted(value for values in results for value in values) == list(range(1, 8 * 21 + 1))
    assert len(proxy.requests) == 8 * 6
