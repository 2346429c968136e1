"""The JSON objects of the HTTP API. A decoder raises one of MALFORMED if its input has another shape."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from types import EllipsisType
from typing import Any

from ._errors import (
    AccessDeniedError,
    EventRejectedError,
    InvalidError,
    NotAppliedError,
    QuotaExceededError,
    UnavailableError,
)
from ._types import (
    Amount,
    Calendar,
    ConsumedQuota,
    Consumption,
    Counter,
    Event,
    EventResult,
    ItemSet,
    Op,
    OpenReservation,
    Quota,
    QuotaStatus,
    Reservation,
    ReservedQuota,
    Result,
    Step,
    Usage,
    UsageRow,
)
from ._values import (
    check_integer,
    check_string,
    check_strings,
    check_text,
    decode_amount,
    encode_amount,
    encode_duration,
    encode_time,
    expect,
    id_or_new,
    unwrap_enum,
    without_none,
)

MALFORMED = (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError)

_PROBLEM_PREFIX = "urn:quipu:problem:"
# The index is always 0, because a call is sent again alone if a shared request is malformed.
_BATCH_POSITION = re.compile(r"requests/0/(\w+/)?")
_READS = ("get", "hasItem", "count")
_ITEM_OPS = ("addItem", "removeItem", "hasItem")


@dataclass(frozen=True)
class Failure:
    """The failure of one attempt. The caller gets error only if no attempt may have been applied."""

    error: NotAppliedError
    retryable: bool = False
    maybe_applied: bool = False
    foreign: bool = False  # whether the response lacked Quipu's body


def encode_op(op: Op, tenant: str) -> dict[str, Any]:
    body: dict[str, Any] = {"op": op.kind, "tenant": tenant, "name": check_text("name", op.name)}
    if op.kind not in _READS:
        body["id"] = id_or_new(op.id)
    if op.kind == "add":
        body["delta"] = encode_amount("delta", op.amount)
    elif op.kind == "set":
        body["value"] = encode_amount("value", op.amount)
    elif op.kind in _ITEM_OPS:
        body["item"] = check_string("item", op.item)
    if op.lower is not None:
        body["lower"] = encode_amount("lower", op.lower)
    if op.upper is not None:
        body["upper"] = encode_amount("upper", op.upper)
    if op.ttl is not None:
        body["ttlMs"] = encode_duration("ttl", op.ttl)
    return body


def _check_labels(labels: object) -> list[tuple[str, object]]:
    if labels is ...:
        return []
    if not isinstance(labels, Mapping):
        raise InvalidError(f"labels is {labels!r}: must be a mapping")
    return [(check_string("a name in labels", name), value) for name, value in labels.items()]


def encode_label_filters(labels: object) -> list[str]:
    filters: list[str] = []
    for name, selected in _check_labels(labels):
        if "=" in name:
            raise InvalidError(f"a name in labels is {name!r}: must not contain '='")
        values = check_strings(f"label {name!r}", selected)
        if not values:
            raise InvalidError(f"label {name!r} has no values: must have at least one")
        filters += (f"{name}={value}" for value in values)
    return filters


def encode_event(event: Event) -> dict[str, Any]:
    labels = {name: check_string(f"label {name!r}", value) for name, value in _check_labels(event.labels)}
    return without_none(
        id=id_or_new(event.id),
        name=unwrap_enum(event.name),
        value=None if event.value is ... else encode_amount("value", event.value),
        item=None if event.item is ... else check_text("item", event.item),
        subject=None if event.subject is ... else check_text("subject", event.subject),
        labels=labels or None,
        time=encode_time("time", event.time),
    )


def encode_attached_events(events: Sequence[Event]) -> list[dict[str, Any]] | None:
    """Encodes the events of a consume or a settlement.

    A restarted process must be able to repeat the call with identical events, so they get no new ID and no time.
    """
    for index, event in enumerate(events):
        if event.id is None:
            raise InvalidError(f"event {index} has no id: give it one that is the same in every retry of the call")
    return [encode_event(event) for event in events] or None


def encode_quota(quota: Quota) -> dict[str, Any]:
    return without_none(
        name=check_text("name", quota.name),
        step=check_text("step", quota.step),
        limit=encode_amount("limit", quota.limit),
        startDate=encode_time("start_date", quota.start_date),
        amount=None if quota.amount is ... else encode_amount("amount", quota.amount),
        tier=None if quota.tier is ... else check_integer("tier", quota.tier),
    )


def encode_settled_quotas(
    plan: Iterable[Quota] | EllipsisType, amounts: Mapping[tuple[str, Step], Amount]
) -> list[dict[str, Any]] | None:
    """Encodes the plan and the separate amounts of a settlement, which share one list."""
    quotas = []
    if plan is not ...:
        quotas = [encode_quota(quota) for quota in plan or ()]
        if not quotas:  # for example, a generator that reserve has exhausted
            raise InvalidError(f"quotas is {plan!r}: must have at least one quota, or be left out")
    planned = {(quota["name"], quota["step"]) for quota in quotas}
    for (name, step), amount in amounts.items():
        key = check_text("name", name), check_text("step", step)
        if key in planned:
            raise InvalidError(f"amounts has {key!r}, which is also in quotas: set the amount of that Quota instead")
        quotas.append({"name": key[0], "step": key[1], "amount": encode_amount("amounts", amount)})
    return quotas or None


def is_problem(data: Any, status: int) -> bool:
    # A gateway can fetch its error page from Quipu, and send the resulting 404 problem as a 502.
    if not isinstance(data, dict) or data.get("status") != status:
        return False
    return str(data.get("type")).startswith(_PROBLEM_PREFIX)


def decode_problem(data: Any, events: Sequence[Event] = ()) -> Failure:
    """events are those of the consume or the settlement that failed."""
    code = data["type"].removeprefix(_PROBLEM_PREFIX)
    message = data.get("detail") or data["title"]
    if data["outcome"] != "not_applied":
        return Failure(UnavailableError(message), retryable=True, maybe_applied=True)
    match code:
        case "quota-exceeded":
            denial = QuotaExceededError(message)
            denial.quota = decode_quota(data["quota"])
            return Failure(denial)
        case "event-rejected":
            index = int(data["field"].removeprefix("events/"))
            return _reject_event(index, events[index], data["reason"], message)
        case "invalid" | "too-large":
            if position := _BATCH_POSITION.match(data.get("field", "")):
                message = message.removeprefix("request 0: ").replace(position[0], "", 1)
            return Failure(InvalidError(message, code))
        case "unauthenticated" | "forbidden":
            return Failure(AccessDeniedError(message, code))
    if data["retryable"]:
        return Failure(UnavailableError(message, code), retryable=True)
    return Failure(NotAppliedError(message, code))


def _reject_event(index: int, event: Event, reason: str, message: str) -> Failure:
    error = EventRejectedError(message, reason)
    error.index = index
    error.event = event
    return Failure(error)


def decode_foreign(status: int, body: bytearray) -> Failure:
    """Classifies a response that is garbled or comes from a proxy. Its body is not quoted: it could echo the token."""
    message = f"got status {status} without a valid response from Quipu"
    if body.startswith(b"This port requires TLS"):
        message = "the server requires TLS: use an https:// address"
    retryable = status in (408, 429) or status >= 500
    error: NotAppliedError
    if retryable or status < 300:
        error = UnavailableError(message)
    elif status in (401, 403):
        error = AccessDeniedError(message, "unauthenticated" if status == 401 else "forbidden")
    else:
        error = InvalidError(message, "too-large" if status == 413 else "invalid")
    # A gateway can replace a lost response by a page with any status.
    return Failure(error, retryable, maybe_applied=True, foreign=True)


def decode_result(data: Any) -> Result | Failure:
    if data["outcome"] != "applied":
        return decode_problem(data["error"])
    return Result(
        value=decode_amount(data["value"]),
        old=decode_amount(data["old"]),
        existed=data.get("existed", False),
        item_existed=data.get("memberExisted", False),
        replayed=data["replayed"],
    )


def decode_event(index: int, event: Event, data: Any) -> EventResult | Failure:
    if data["status"] == "rejected":
        return _reject_event(index, event, data["reason"], f"event {index} was rejected: {data['detail']}")
    return EventResult(duplicate={"accepted": False, "duplicate": True}[data["status"]])


def decode_counter(data: Any) -> Counter:
    return Counter(data["name"], decode_amount(data["value"]))


def decode_set(data: Any) -> ItemSet:
    return ItemSet(data["name"], int(data["count"]))


def decode_usage_page(data: Any) -> tuple[Usage, str]:
    rows = [
        UsageRow(
            start=datetime.fromisoformat(row["start"]),
            end=datetime.fromisoformat(row["end"]),
            subject=row.get("subject"),
            labels=row.get("labels") or {},
            value=decode_amount(row["value"]),
        )
        for row in expect(list, data["rows"])
    ]
    page = Usage(
        datetime.fromisoformat(data["from"]), datetime.fromisoformat(data["to"]), data["timeZone"], data["closed"], rows
    )
    return page, data.get("cursor", "")


def decode_calendar(data: Any) -> Calendar:
    return Calendar(
        time_zone=data["timeZone"],
        fixed=data["fixed"],
        closed_before=datetime.fromisoformat(data["closedBefore"]) if "closedBefore" in data else None,
    )


def decode_erasure(data: Any) -> bool:
    return expect(bool, data["found"])


def decode_deletion(data: Any) -> bool:
    return expect(bool, data["deleted"])


def decode_quota(data: Any) -> QuotaStatus:
    return QuotaStatus(
        name=data["name"],
        step=data["step"],
        limit=decode_amount(data["limit"]),
        used=decode_amount(data["used"]),
        reserved=decode_amount(data["reserved"]),
        remaining=decode_amount(data["remaining"]),
        period=datetime.fromisoformat(data["period"]) if "period" in data else None,
        reset_at=datetime.fromisoformat(data["resetAt"]) if "resetAt" in data else None,
        reset_in=timedelta(milliseconds=int(data["resetInMs"])) if "resetInMs" in data else None,
        final=data.get("final", False),
    )


def decode_consumption(result: Any, events: Sequence[Event]) -> Consumption | Failure:
    if "error" in result:
        return decode_problem(result["error"], events)
    data = result["consumption"]
    quotas = [
        ConsumedQuota(
            **vars(decode_quota(q)),
            amount=decode_amount(q["amount"]),
            available=decode_amount(q["available"]),
        )
        for q in data["quotas"]
    ]
    return Consumption(quotas, data["replayed"])


def decode_reservation(result: Any, events: Sequence[Event] = ()) -> Reservation | Failure:
    if "error" in result:
        return decode_problem(result["error"], events)
    data = result["reservation"]
    return Reservation(
        id=data["id"],
        state=data["state"],
        amount=decode_amount(data["amount"]),
        settled=decode_amount(data["settled"]),
        expires_at=datetime.fromisoformat(data["expiresAt"]),
        settle_by=datetime.fromisoformat(data["settleBy"]),
        quotas=[
            ReservedQuota(
                **vars(decode_quota(q)), amount=decode_amount(q["amount"]), settled=decode_amount(q["settled"])
            )
            for q in data["quotas"]
        ],
        replayed=data["replayed"],
    )


def decode_open_reservation(data: Any) -> OpenReservation:
    return OpenReservation(data["id"], decode_amount(data["amount"]), datetime.fromisoformat(data["expiresAt"]))
