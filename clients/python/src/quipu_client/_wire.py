"""The JSON objects of the HTTP API. A decoder raises one of MALFORMED if its input has another shape."""

from dataclasses import dataclass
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
    Result,
    Usage,
    UsageRow,
)
from ._values import (
    Amount,
    check_text,
    decode_amount,
    decode_time,
    encode_amount,
    encode_duration,
    encode_optional_amount,
    encode_time,
    expect,
    id_or_new,
    without_none,
)

MALFORMED = (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError)

_PROBLEM_PREFIX = "urn:quipu:problem:"
_READS = ("get", "hasItem", "count")


@dataclass(frozen=True)
class Failure:
    """The failure of one attempt. The caller gets error only if no attempt may have been applied."""

    error: NotAppliedError
    retryable: bool = False
    maybe_applied: bool = False


def encode_op(op: Op, tenant: str) -> dict[str, Any]:
    return without_none(
        op=op.kind,
        tenant=tenant,
        name=check_text("name", op.name),
        id=None if op.kind in _READS else id_or_new(op.id),
        delta=encode_amount("delta", op.amount) if op.kind == "add" else None,
        value=encode_amount("value", op.amount) if op.kind == "set" else None,
        item=op.item,
        lower=encode_optional_amount("lower", op.lower),
        upper=encode_optional_amount("upper", op.upper),
        ttlMs=encode_duration("ttl", op.ttl),
    )


def encode_event(event: Event) -> dict[str, Any]:
    return without_none(
        id=id_or_new(event.id),
        name=event.name,
        value=None if event.value is ... else encode_amount("value", event.value),
        item=None if event.item is ... else check_text("item", event.item),
        subject=event.subject,
        labels=dict(event.labels) if event.labels else None,
        time=encode_time("time", event.time),
    )


def encode_quota(quota: Quota, amount: Amount) -> dict[str, Any]:
    return without_none(
        name=quota.name,
        step=quota.step,
        limit=encode_amount("limit", quota.limit),
        startDate=encode_time("start_date", quota.start_date),
        amount=encode_amount("amount", amount if quota.amount is None else quota.amount),
    )


def is_problem(data: Any) -> bool:
    return isinstance(data, dict) and str(data.get("type")).startswith(_PROBLEM_PREFIX)


def decode_problem(data: Any) -> Failure:
    code = data["type"].removeprefix(_PROBLEM_PREFIX)
    message = data.get("detail") or data["title"]
    if data["outcome"] != "not_applied":
        return Failure(UnavailableError(message), retryable=True, maybe_applied=True)
    match code:
        case "quota-exceeded":
            denial = QuotaExceededError(message)
            denial.quota = decode_quota(data["quota"])
            return Failure(denial)
        case "invalid" | "too-large":
            return Failure(InvalidError(message, code))
        case "unauthenticated" | "forbidden":
            return Failure(AccessDeniedError(message, code))
    if data["retryable"]:
        return Failure(UnavailableError(message, code), retryable=True)
    return Failure(NotAppliedError(message, code))


def decode_foreign(status: int) -> Failure:
    """Classifies a response that is garbled or comes from a proxy. Its body is not quoted: it could echo the token."""
    message = f"got status {status} without a valid response from Quipu"
    if status in (401, 403):
        return Failure(AccessDeniedError(message, "unauthenticated" if status == 401 else "forbidden"))
    if status in (408, 429):
        return Failure(UnavailableError(message), retryable=True)
    if 300 <= status < 500:
        return Failure(InvalidError(message, "too-large" if status == 413 else "invalid"))
    return Failure(UnavailableError(message), retryable=True, maybe_applied=True)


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


def decode_event(data: Any) -> EventResult | Failure:
    if data["status"] == "rejected":
        return Failure(EventRejectedError(f"the event was rejected: {data['detail']}", data["reason"]))
    return EventResult(duplicate={"accepted": False, "duplicate": True}[data["status"]])


def decode_counter(data: Any) -> Counter:
    return Counter(data["name"], decode_amount(data["value"]))


def decode_set(data: Any) -> ItemSet:
    return ItemSet(data["name"], int(data["count"]))


def decode_usage_page(data: Any) -> tuple[Usage, str]:
    rows = [
        UsageRow(
            start=decode_time(row["start"]),
            end=decode_time(row["end"]),
            subject=row.get("subject"),
            labels=row.get("labels") or {},
            value=decode_amount(row["value"]),
        )
        for row in expect(list, data["rows"])
    ]
    page = Usage(decode_time(data["from"]), decode_time(data["to"]), data["timeZone"], data["closed"], rows)
    return page, data.get("cursor", "")


def decode_quota(data: Any) -> QuotaStatus:
    return QuotaStatus(
        name=data["name"],
        step=data["step"],
        limit=decode_amount(data["limit"]),
        used=decode_amount(data["used"]),
        reserved=decode_amount(data["reserved"]),
        remaining=decode_amount(data["remaining"]),
        period=decode_time(data["period"]) if "period" in data else None,
        reset_at=decode_time(data["resetAt"]) if "resetAt" in data else None,
    )


def decode_consumption(result: Any) -> Consumption | Failure:
    if "error" in result:
        return decode_problem(result["error"])
    data = result["consumption"]
    return Consumption([decode_quota(quota) for quota in data["quotas"]], data["replayed"])


def decode_reservation(result: Any) -> Reservation | Failure:
    if "error" in result:
        return decode_problem(result["error"])
    data = result["reservation"]
    return Reservation(
        id=data["id"],
        state=data["state"],
        amount=decode_amount(data["amount"]),
        settled=decode_amount(data["settled"]),
        expires_at=decode_time(data["expiresAt"]),
        settle_by=decode_time(data["settleBy"]),
        quotas=[decode_quota(quota) for quota in data["quotas"]],
        replayed=data["replayed"],
    )


def decode_open_reservation(data: Any) -> OpenReservation:
    return OpenReservation(data["id"], decode_amount(data["amount"]), decode_time(data["expiresAt"]))
