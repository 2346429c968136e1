"""Retries, and the outcomes that errors report."""

import json
import time
from collections.abc import Callable
from types import SimpleNamespace

import pytest
from harness import (
    DEAD_ADDRESS,
    Connect,
    Exchange,
    Fault,
    Proxy,
    lose_request,
    lose_response,
    refuse,
    replace_response,
    temporary_problem,
)

from quipu_client import (
    AccessDeniedError,
    Client,
    Event,
    InvalidError,
    NotAppliedError,
    Op,
    PartlyAppliedError,
    Quota,
    QuotaExceededError,
    UnavailableError,
    UnknownOutcomeError,
)

QUOTA = Quota("q", "total", 10)
BUSY = refuse(429, temporary_problem("busy"))
AMBIGUOUS = {
    "lost request": lose_request,
    "lost response": lose_response,
    "proxy error": replace_response(502, b"<html>"),
    "unknown": replace_response(503, temporary_problem("unknown", outcome="unknown")),
    "garbled": replace_response(200, b'[{"outcome":"app'),
    "no results": replace_response(200, b"[]"),
    "empty result": replace_response(200, b'{"results":[{}]}'),
    "retried by proxy": refuse(429, temporary_problem("busy"), {"Quipu-Retried": "1"}),
}


@pytest.mark.parametrize("fault", AMBIGUOUS.values(), ids=list(AMBIGUOUS))
def test_retry_counts_once(client: Client, proxy: Proxy, fault: Fault) -> None:
    calls: list[tuple[Callable[[], object], object]] = [
        (lambda: client.add("c"), 1),
        (lambda: len(client.send_events([Event("c")])), 1),
        (lambda: [counter.value for counter in client.counters()], [2]),
        (lambda: client.reset("c"), 2),
        (lambda: client.delete("c"), True),
        (lambda: client.add_items("s", ["a", "b"]), 2),
        (lambda: client.remove_items("s", ["a", "c"]), 1),
        (lambda: client.consume([QUOTA]).quotas[0].used, 1),
        (lambda: client.reserve([QUOTA], id="r").quotas[0].reserved, 1),
        (lambda: client.settle("r", 2).quotas[0].used, 3),
    ]
    for call, want in calls:
        proxy.faults = [fault]
        assert call() == want
        assert proxy.requests[-1] == proxy.requests[-2]


@pytest.mark.parametrize("fault", AMBIGUOUS.values(), ids=list(AMBIGUOUS))
def test_later_refusal_leaves_outcome_unknown(client: Client, proxy: Proxy, fault: Fault) -> None:
    proxy.faults = [fault, BUSY, refuse(403)]
    with pytest.raises(UnknownOutcomeError) as caught:
        client.add("c")
    assert not isinstance(caught.value, NotAppliedError)
    assert isinstance(caught.value.__cause__, AccessDeniedError)
    assert client.add("c", id=caught.value.id) == 1

    proxy.faults = [fault]
    with pytest.raises(UnknownOutcomeError) as caught:
        client.consume([QUOTA], 11)
    assert isinstance(caught.value.__cause__, QuotaExceededError)

    proxy.faults = [fault, refuse(403)]
    with pytest.raises(AccessDeniedError):
        client.get("c")


def test_unknown_items_have_one_id(client: Client, proxy: Proxy) -> None:
    proxy.faults = [lose_response, refuse(403)]
    with pytest.raises(UnknownOutcomeError) as caught:
        client.add_items("s", ["a", "b"])
    assert client.add_items("s", ["a", "b"], id=caught.value.id) == 2


def test_unknown_events_have_no_single_id(client: Client, proxy: Proxy) -> None:
    proxy.faults = [lose_response, refuse(403)]
    with pytest.raises(UnknownOutcomeError) as caught:
        client.send_events([Event("c"), Event("c")])
    with pytest.raises(AttributeError, match="parts"):
        client.send_events([Event("c", id=caught.value.id)])
    client.send_events(Event("c", id=part.id) for part in caught.value.parts)
    assert client.get("c") == 2


def test_refusals_and_failures_to_connect_are_not_applied(connect: Connect, proxy: Proxy) -> None:
    proxy.faults = [BUSY, refuse(429)]
    with pytest.raises(QuotaExceededError):
        connect([DEAD_ADDRESS, proxy.address]).consume([QUOTA], 11)
    with pytest.raises(UnavailableError):
        connect(DEAD_ADDRESS, timeout=0.05).add("c")


@pytest.mark.parametrize("outcome", ["not_applied", "unknown"])
def test_applied_write_is_kept_and_not_resent(client: Client, proxy: Proxy, outcome: str) -> None:
    def fail_second(exchange: Exchange) -> None:
        assert exchange.headers["Idempotency-Key"]
        results = json.loads(exchange.ask_node()[1])
        results[1] = {"outcome": outcome, "error": json.loads(temporary_problem("unavailable", outcome))}
        exchange.reply(200, json.dumps(results).encode())

    proxy.faults = [fail_second, refuse(403)]
    with pytest.raises(UnknownOutcomeError if outcome == "unknown" else PartlyAppliedError) as caught:
        client.batch([Op.add("a"), Op.add("b"), Op.add("c", upper=0)])
    first, retry = proxy.requests
    assert retry == first[1:]
    assert [part.outcome for part in caught.value.parts] == ["applied", outcome, "not_applied"]
    assert [part.id for part in caught.value.parts] == [op["id"] for op in first]


def test_redirect_is_not_followed(client: Client, proxy: Proxy) -> None:
    proxy.faults = [refuse(307, headers={"Location": "/v1/batch"})]
    with pytest.raises(InvalidError, match="307"):
        client.add("c")


def test_backoff_ends_at_the_deadline(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    waits: list[float] = []
    start = time.monotonic()
    clock = SimpleNamespace(sleep=waits.append, monotonic=lambda: start + 1000 * len(waits))
    monkeypatch.setattr("quipu_client._call.time", clock)
    monkeypatch.setattr("quipu_client._transport.time", clock)
    proxy.faults = [refuse(429, headers={"Retry-After": "3600"})] + [BUSY] * 20
    with (
        Client(proxy.address, timeout=10_500, attempt_timeout=1000) as client,
        pytest.raises(UnavailableError) as caught,
    ):
        client.add("c")
    assert caught.value.code == "busy"
    assert 1 <= waits[0] <= 1.5
    assert 0.01 <= waits[1] <= 0.03
    assert 0.5 <= waits[-1] <= 1.5
    assert len(set(waits)) == 11
