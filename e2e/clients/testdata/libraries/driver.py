"""Makes calls with the Python library. Usage: driver.py sync|async. See library_driver_test.go for the protocol."""

import asyncio
import functools
import json
import os
import ssl
import sys
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace

import quipu_client as quipu

IS_ASYNC = sys.argv[1] == "async"
quipu._share.MAX_GROUP_WAIT *= int(os.environ.get("SLOWDOWN", "1"))  # see library_sharing_test.go
threads = ThreadPoolExecutor(max_workers=512)


@functools.cache
def connect(servers, token, timeout_ms, attempt_timeout_ms):
    options = {"token": token or None}
    if timeout_ms:
        options["timeout"] = timeout_ms / 1000
    if attempt_timeout_ms:
        options["attempt_timeout"] = attempt_timeout_ms / 1000
    if servers.startswith("https:"):
        options["tls"] = ssl.create_default_context(cafile=os.environ["CA_FILE"])
    return (quipu.AsyncClient if IS_ASYNC else quipu.Client)(servers.split(","), **options)


async def invoke_until(cancel_after, method, *args, **kwargs):
    """Calls a method of either client, and gives up after some seconds unless they are 0. A listing becomes a list."""
    if IS_ASYNC:
        result = method(*args, **kwargs)
        if isinstance(result, AsyncIterator):
            return [element async for element in result]
        if cancel_after:
            asyncio.get_running_loop().call_later(cancel_after, asyncio.current_task().cancel)
        return await result

    def block():
        result = method(*args, **kwargs, timeout=cancel_after or None)
        return list(result) if isinstance(result, Iterator) else result

    return await asyncio.get_running_loop().run_in_executor(threads, block)


def new_event(part):
    subject = {"subject": part.subject} if part.subject else {}
    return quipu.Event(part.name, Decimal(part.amount), id=part.id or None, **subject)


def new_quota(fields):
    fields = dict(vars(fields))
    if start_date := fields.pop("startDate", None):
        fields["start_date"] = date.fromisoformat(start_date)
    return quipu.Quota(**fields)


def describe_period(quota):
    return f"{quota.name} {quota.used:f} of {quota.limit:f}, final: {json.dumps(quota.final)}"


async def run(client, call):
    invoke = functools.partial(invoke_until, call.cancelAfterMs / 1000)
    id = call.id or None
    amount = Decimal(call.amount or 0)
    quota = quipu.Quota(call.name, "total", call.limit)
    plan = [new_quota(fields) for fields in call.plan or ()]
    at = datetime.fromisoformat(call.at) if call.at else None
    match call.method:
        case "add":
            return [await invoke(client.add, call.name, amount, id=id)]
        case "get":
            return [await invoke(client.get, call.name)]
        case "addItem":
            return [await invoke(client.add_items, call.name, [call.item], id=id)]
        case "count":
            return [await invoke(client.count, call.name)]
        case "batch" | "atomic":
            ops = [quipu.Op.add(p.name, Decimal(p.amount), id=p.id or None) for p in call.parts]
            return [result.value for result in await invoke(client.batch, ops, atomic=call.method == "atomic")]
        case "events":
            await invoke(client.send_events, map(new_event, call.parts))
            return []
        case "eventWithEmptySubject":
            return await invoke(client.send_events, [quipu.Event(call.name, subject="")])
        case "timeZone":
            return [(await invoke(client.time_zone)).time_zone]
        case "setTimeZone":
            return [(await invoke(client.set_time_zone, call.name)).time_zone]
        case "close":
            await invoke(client.close_usage, date.fromisoformat(call.name))
            return []
        case "erase":
            return [json.dumps(await invoke(client.erase_subject, call.name))]
        case "setUsed":
            return [(await invoke(client.set_quota_usage, call.name, "total", amount, id=id)).used]
        case "deleteQuota":
            return [json.dumps(await invoke(client.delete_quota, call.name, "total", id=id))]
        case "usageWithMissingModel":
            return (await invoke(client.usage, call.name, labels={"model": None})).rows
        case "usage":
            return [row.value for row in (await invoke(client.usage, call.name, step="total")).rows]
        case "subjects":
            return [row.subject for row in (await invoke(client.usage, call.name, step="total", by="subject")).rows]
        case "consume":
            others = [quipu.Quota(p.name, "total", call.limit, amount=Decimal(p.amount)) for p in call.parts or ()]
            return [status.used for status in (await invoke(client.consume, [quota, *others], amount, id=id)).quotas]
        case "reserve":
            ttl = timedelta(milliseconds=call.ttlMs) if call.ttlMs else None
            return [(await invoke(client.reserve, [quota], amount, ttl=ttl, id=id)).id]
        case "settle":
            return [(await invoke(client.settle, id, amount)).settled]
        case "reservePlan":
            return [(await invoke(client.reserve, plan, amount, id=id)).id]
        case "settlePlan":
            settled = await invoke(client.settle, id, amount, quotas=plan, events=map(new_event, call.parts or ()))
            return [f"{status.name} {status.settled:f}" for status in settled.quotas]
        case "consumePlan":
            return [status.available for status in (await invoke(client.consume, plan, amount)).quotas]
        case "balance":
            return [await invoke(client.balance, plan)]
        case "quotasContaining":
            return [status.name for status in await invoke(client.quotas, contains=call.name)]
        case "checkAt":
            return [describe_period(await invoke(client.check_quota, plan[0], at=at))]
        case "quotasAt":
            return map(describe_period, await invoke(client.quotas, step=plan[0].step, at=at))
        case "used" | "reserved":
            return [getattr(await invoke(client.check_quota, quota), call.method)]
        case "counters" | "sets" | "quotas":
            return [element.name for element in await invoke(getattr(client, call.method))]
        case "items":
            return await invoke(client.items, call.name)
        case "reservations":
            return [reservation.id for reservation in await invoke(client.reservations)]
    raise ValueError(f"unknown method {call.method}")


def describe(error):
    match error:
        case None:
            return {"outcome": "applied"}
        case quipu.QuotaExceededError():
            return {"outcome": f"denied with {error.quota.remaining:f} remaining"}
        case quipu.EventRejectedError():
            return {"outcome": f"rejected: {error.code}"}
        case quipu.NotAppliedError():
            return {"outcome": f"not applied: {error.code}"}
        case quipu.UnknownOutcomeError():
            return {"outcome": "unknown", "id": getattr(error, "id", None)}
        case quipu.PartlyAppliedError():
            return {"outcome": "partial"}
    return {"outcome": "untyped error"}


async def answer(request):
    config = request.config
    try:
        client = connect(config.servers, config.token, config.timeoutMs, config.attemptTimeoutMs)
        values = await run(client.with_tenant(request.tenant), request.call)
        reply = {"outcome": "applied", "values": [f"{v:f}" if isinstance(v, Decimal) else str(v) for v in values]}
    except (Exception, asyncio.CancelledError) as raised:
        error = raised.__cause__ if isinstance(raised, asyncio.CancelledError) else raised
        reply = describe(error)
        reply["message"] = f"{raised!r} from {raised.__cause__!r}"
        reply["parts"] = [describe(part.error) for part in getattr(error, "parts", ())]
    print(json.dumps({"number": request.number, **reply}), flush=True)


async def main():
    tasks = set()  # the event loop keeps only weak references
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        task = asyncio.create_task(answer(json.loads(line, object_hook=lambda fields: SimpleNamespace(**fields))))
        tasks.add(task)
        task.add_done_callback(tasks.discard)


asyncio.run(main())
