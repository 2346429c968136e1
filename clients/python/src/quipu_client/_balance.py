"""Computes a balance from the result of a consume."""

import decimal
from collections.abc import Sequence
from decimal import Decimal
from functools import reduce

from ._types import ConsumedQuota

_LARGEST = Decimal("9223372036854775807.999999999999999999")
_EXACT = decimal.Context(prec=21 + 18)  # for the sum of 100 tiers; the application's context may have fewer digits


def balance_of(tiers: Sequence[int | None], quotas: Sequence[ConsumedQuota]) -> Decimal:
    """Adds up the tiers. Each quota without a tier counts the whole amount, so it caps the result."""
    caps = [_LARGEST]
    rooms = {}
    for tier, quota in zip(tiers, quotas, strict=True):
        if tier is None:
            caps.append(quota.available)
        else:
            rooms[tier] = quota.available
    if rooms:
        caps.append(reduce(_EXACT.add, rooms.values()))
    return min(caps)
