"""The arguments and results of calls."""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from types import EllipsisType
from typing import Literal

Amount = int | Decimal | str
"""An exact number with at most 18 decimal places."""

Step = Literal["minute", "hour", "day", "week", "month", "year", "total"]


@dataclass(frozen=True)
class Op:
    """One operation of a batch. Create it with a static method, which is like the client's method of that name."""

    kind: Literal["add", "get", "set", "reset", "delete", "addItem", "removeItem", "hasItem", "count"]
    name: str
    _: KW_ONLY
    amount: Amount = 0
    item: str | None = None
    lower: Amount | None = None
    upper: Amount | None = None
    ttl: timedelta | None = None
    id: str | None = None

    @staticmethod
    def add(
        name: str,
        delta: Amount = 1,
        *,
        lower: Amount | None = None,
        upper: Amount | None = None,
        ttl: timedelta | None = None,
        id: str | None = None,
    ) -> Op:
        return Op("add", name, amount=delta, lower=lower, upper=upper, ttl=ttl, id=id)

    @staticmethod
    def get(name: str) -> Op:
        return Op("get", name)

    @staticmethod
    def set(name: str, value: Amount, *, ttl: timedelta | None = None, id: str | None = None) -> Op:
        return Op("set", name, amount=value, ttl=ttl, id=id)

    @staticmethod
    def reset(name: str, *, id: str | None = None) -> Op:
        return Op("reset", name, id=id)

    @staticmethod
    def delete(name: str, *, id: str | None = None) -> Op:
        return Op("delete", name, id=id)

    @staticmethod
    def add_item(name: str, item: str, *, id: str | None = None) -> Op:
        return Op("addItem", name, item=item, id=id)

    @staticmethod
    def remove_item(name: str, item: str, *, id: str | None = None) -> Op:
        return Op("removeItem", name, item=item, id=id)

    @staticmethod
    def has_item(name: str, item: str) -> Op:
        return Op("hasItem", name, item=item)

    @staticmethod
    def count(name: str) -> Op:
        return Op("count", name)


@dataclass(frozen=True)
class Result:
    """The result of an operation in a batch."""

    value: Decimal
    """The value, or the number of items, after the operation."""
    old: Decimal
    """The same before the operation."""
    existed: bool
    item_existed: bool
    replayed: bool
    """Whether the ID had already been applied, possibly by an earlier attempt of this call."""


@dataclass(frozen=True)
class Counter:
    """A counter in a listing."""

    name: str
    value: Decimal


@dataclass(frozen=True)
class ItemSet:
    """An item set in a listing."""

    name: str
    count: int


@dataclass(frozen=True)
class Event:
    """Adds a value to a counter, or an item to a set, and to its history. An event with neither adds 1.

    None is an error for the value, item, subject and labels, so that missing data is not miscounted.
    """

    name: str
    value: Amount | EllipsisType = ...
    _: KW_ONLY
    item: str | EllipsisType = ...
    subject: str | EllipsisType = ...
    """The customer or user who caused the event."""
    labels: Mapping[str, str] | EllipsisType = ...
    time: datetime | None = None
    """When the event occurred. The default is the time at which the server receives it."""
    id: str | None = None
    """Identifies the event among those of the same name. Only send_events generates a missing ID."""


@dataclass(frozen=True)
class EventResult:
    """An event that is counted. A duplicate was counted before, possibly by an earlier attempt of this call."""

    duplicate: bool


@dataclass(frozen=True)
class UsageRow:
    """The sum, or the number of distinct items, of one period, subject and combination of labels."""

    start: datetime
    end: datetime
    subject: str | None
    labels: Mapping[str, str]
    value: Decimal


@dataclass(frozen=True)
class Usage:
    """A usage report. If it is closed, no event can change it."""

    start: datetime
    end: datetime
    time_zone: str
    closed: bool
    rows: list[UsageRow]


@dataclass(frozen=True)
class Calendar:
    """Describes the periods of a tenant's history and quotas."""

    time_zone: str
    fixed: bool
    """If false, the tenant has no time zone yet, and time_zone is the node's default."""
    closed_before: datetime | None
    """Events that are dated earlier are rejected."""


@dataclass(frozen=True)
class Quota:
    """A limit per period. The name and the step identify it, and each call may pass another limit."""

    name: str
    step: Step
    limit: Amount
    _: KW_ONLY
    start_date: date | None = None
    """A date on which a week, month or year starts."""
    amount: Amount | EllipsisType = ...
    """Replaces the amount of a consume, a reservation or a settlement for this quota."""
    tier: int | EllipsisType = ...
    """From 1 to 100. The quotas with a tier share the call's amount, lowest tier first, and cannot have their own."""


@dataclass(frozen=True)
class QuotaStatus:
    """One period of a quota. With the step "total", it has no times."""

    name: str
    step: Step
    limit: Decimal
    used: Decimal
    reserved: Decimal
    remaining: Decimal
    period: datetime | None
    reset_at: datetime | None
    reset_in: timedelta | None
    """The time from the request until reset_at, by the server's clock. None if the period had ended."""
    _: KW_ONLY
    final: bool = False
    """In a read with at, whether the period ended at least 25 hours ago, so that no settlement can change it."""


@dataclass(frozen=True)
class ConsumedQuota(QuotaStatus):
    """One quota of a Consumption."""

    amount: Decimal
    """What the call added to this quota. With a tier, that is its share."""
    _: KW_ONLY
    available: Decimal
    """What its tier can still give, after all reservations. Without a tier, it equals remaining."""


@dataclass(frozen=True)
class Consumption:
    """The quotas after a consume, in the order of the call."""

    quotas: list[ConsumedQuota]
    replayed: bool


@dataclass(frozen=True)
class ReservedQuota(QuotaStatus):
    """One quota of a Reservation."""

    amount: Decimal
    """What the reservation asked of this quota. With a tier, that is its share."""
    settled: Decimal
    """The real amount or share, or 0 until the reservation is settled."""


@dataclass(frozen=True)
class Reservation:
    """An estimate that quotas hold until the real amount is known.

    The amounts are those of all tiers together, or without tiers, of the first quota.
    """

    id: str
    state: Literal["open", "expired", "settled", "canceled"]
    amount: Decimal
    settled: Decimal
    expires_at: datetime
    settle_by: datetime
    quotas: list[ReservedQuota]
    replayed: bool


@dataclass(frozen=True)
class OpenReservation:
    """A reservation in a listing."""

    id: str
    amount: Decimal
    expires_at: datetime
