"""A streaming LLM API whose tokens Quipu limits and bills. docs/guides/llm.md explains it."""

import asyncio
import logging
import math
import os
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Annotated, Any, TypeVar

from fastapi import Depends, FastAPI, HTTPException, Path
from fastapi.responses import StreamingResponse

from quipu_client import (
    AsyncClient,
    Event,
    NotAppliedError,
    QuipuError,
    Quota,
    QuotaExceededError,
    Reservation,
    UnknownOutcomeError,
    new_id,
)

T = TypeVar("T")

MAX_OUTPUT_TOKENS = 50
MONTHLY_LIMIT, DAILY_LIMIT = 1000, 70
RESERVATION_TTL = timedelta(minutes=5)  # longer than the longest answer
MAX_RETRY_AFTER = timedelta(minutes=1)  # some HTTP clients sleep for as long as that header says
ADMISSION_TIMEOUT = 10  # seconds that a customer waits for the reservation; enough for a failover
RECORDING_TIMEOUT = 600  # seconds of outage after which reserving, billing and settling give up

log = logging.getLogger("llm")
tenant = os.getenv("QUIPU_TENANT", "llm")
quipu = AsyncClient(tenant=tenant)  # reads QUIPU_SERVER and QUIPU_TOKEN
detached: set[asyncio.Task[Any]] = set()  # the event loop keeps only weak references


@dataclass
class ModelCall:
    """One call of the model, with the tokens that it has cost so far."""

    customer: str
    prompt: list[str] = field(repr=False)
    # Each call costs tokens, even if the customer repeats a request. A shared ID would count only once.
    id: str = field(default_factory=new_id)
    input_tokens: int = 0
    output_tokens: int = 0

    async def stream(self) -> AsyncIterator[str]:
        self.input_tokens = len(self.prompt)
        async for token in call_model(self.prompt):
            self.output_tokens += 1  # before the yield, which does not return if the customer hangs up
            yield token


async def call_model(prompt: list[str]) -> AsyncIterator[str]:
    """Stands in for the model."""
    for word in prompt[::-1][:MAX_OUTPUT_TOKENS]:
        await asyncio.sleep(0.05)
        yield word + " "


async def metered_call(
    customer: Annotated[str, Path(pattern=r"^[a-z0-9_-]{1,64}$")],  # a real service authenticates the customer
    prompt: str,
) -> AsyncIterator[ModelCall]:
    """Admits a call. When its response has ended in any way, it bills and settles the call."""
    call = ModelCall(customer, prompt.split())
    reservation = detach(reserve(call))
    try:
        await wait_for_admission(reservation)
        yield call
    finally:
        # In a canceled request, an await could fail at once. Separate tasks also cannot delay each other.
        detach(bill(call))
        detach(settle(call, reservation))


def detach(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task that outlives the request. A shutdown waits for it."""
    task = asyncio.create_task(work)
    detached.add(task)
    task.add_done_callback(detached.discard)
    return task


async def reserve(call: ModelCall) -> Reservation:
    name = f"tokens/{call.customer}"
    quotas = [Quota(name, "month", MONTHLY_LIMIT), Quota(name, "day", DAILY_LIMIT)]
    tokens = len(call.prompt) + MAX_OUTPUT_TOKENS
    # Keep trying after the customer has left. Otherwise a delayed attempt could arrive after the settlement.
    return await quipu.reserve(quotas, tokens, ttl=RESERVATION_TTL, id=call.id, timeout=RECORDING_TIMEOUT)


async def wait_for_admission(reservation: Awaitable[Reservation]) -> None:
    try:
        await asyncio.wait_for(asyncio.shield(reservation), ADMISSION_TIMEOUT)
    except QuotaExceededError as denial:
        wait = min(denial.quota.reset_in or MAX_RETRY_AFTER, MAX_RETRY_AFTER)
        headers = {"Retry-After": str(math.ceil(wait.total_seconds()))}
        detail = f"this may need more than the {denial.quota.remaining:f} tokens left"
        raise HTTPException(429, detail, headers) from None
    except (QuipuError, asyncio.TimeoutError) as error:
        log.warning("cannot check the quotas: %r", error)
        raise HTTPException(503, "try again later") from None  # to fail open, delete this line


async def bill(call: ModelCall) -> None:
    ended_at = datetime.now(timezone.utc)
    events = [
        Event(name, tokens, subject=call.customer, labels={"model": "small"}, time=ended_at, id=call.id)
        for name, tokens in [("input_tokens", call.input_tokens), ("output_tokens", call.output_tokens)]
        if tokens > 0
    ]
    try:
        await quipu.send_events(events, timeout=RECORDING_TIMEOUT)
    except QuipuError as error:
        log.error("cannot bill %s, which ended at %s: %s", call, ended_at, error)


async def settle(call: ModelCall, reservation: Awaitable[Reservation]) -> None:
    try:
        await reservation  # a settlement must not overtake it
    except NotAppliedError:
        return
    except UnknownOutcomeError:
        pass  # the tokens may be reserved
    try:
        await quipu.settle(call.id, call.input_tokens + call.output_tokens, timeout=RECORDING_TIMEOUT)
    except QuipuError as error:
        log.error("cannot settle %s: %s", call, error)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with quipu:
        yield
        while detached:
            await asyncio.wait(detached)


app = FastAPI(lifespan=lifespan)


# With the scope "request", the dependency ends after the last token, and not when this function returns.
@app.post("/chat/{customer}")
async def chat(call: Annotated[ModelCall, Depends(metered_call, scope="request")]) -> StreamingResponse:
    return StreamingResponse(call.stream(), media_type="text/plain")
