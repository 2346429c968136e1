# Continues the code of docs/guides/quotas.md. Its argument is the quipu binary.

import os
import pathlib
import subprocess
import sys

from quipu_client import QuotaExceededError


def check(got, want):
    assert got == want, f"got {got}, want {want}"


def admits(quotas, amount):
    try:
        quipu.settle(quipu.reserve(quotas, amount).id, 0, quotas=quotas)
    except QuotaExceededError:
        return False
    return True


def move_clock(to):
    offset = to - datetime.now(timezone.utc)
    pathlib.Path(os.environ["QUIPU_TEST_CLOCK_FILE"]).write_text(f"{offset.total_seconds()}s")
    subprocess.run([sys.argv[1], "clock", "reset", "--yes"], check=True, capture_output=True)
    return to


def next_month(now):
    return datetime(now.year + now.month // 12, now.month % 12 + 1, 1, tzinfo=timezone.utc)


check([admits(plan("ida", 100, 500), amount) for amount in (440, 441)], [True, False])
check(balance([Quota("calls/ida", "minute", limit=5, amount=1), *reversed(plan("ida", 100, 500))]), 440)
check([row.value for row in quipu.usage("tokens", subject="bob", step="total").rows if row.value], [])
quipu.settle("job-3", 10, quotas=plan("ida", 100, 500))

first = move_clock(next_month(datetime.now(timezone.utc)))
try:
    check(overage_to_invoice(first), "an error")
except RuntimeError as error:
    check(str(error), "the month is not final yet")
check([allowance_with_rollover(customer, 100, first) for customer in ("ida", "eve", "idle")], [130, 100, 200])
charge("ida", plan("ida", 130, 500), 20, "job-6")
charge("eve", quotas, 105, "job-7")
for day in 3, 27:
    check(overage_to_invoice(move_clock(first.replace(day=day))), {"overage/eve": 30})

third = move_clock(next_month(first).replace(day=3))
check(overage_to_invoice(third), {"overage/eve": 5})
check(allowance_with_rollover("ida", 100, third), 200)
