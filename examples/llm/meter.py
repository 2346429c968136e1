"""Meters an LLM API with Quipu. docs/guides/llm.md explains it.

Usage:
    meter.py chat TRACE_LABEL CUSTOMER PROMPT
    meter.py invoice YYYY-MM
"""

import csv
import os
import sys
from datetime import date, datetime, timedelta, timezone

from quipu_client import Client, Event, QuipuError, Quota, new_id

MAX_OUTPUT_TOKENS = 50
MONTHLY_LIMIT, DAILY_LIMIT = 1000, 70

quipu = Client(os.environ.get("QUIPU_SERVER", "127.0.0.1:8080"), tenant="llm", token=os.environ.get("QUIPU_TOKEN"))


def call_model(prompt: str) -> tuple[str, int]:
    """Stands in for the model. It returns the answer and the number of output tokens."""
    words = prompt.split()[::-1][:MAX_OUTPUT_TOKENS]
    return " ".join(words), len(words)


def chat(trace_label: str, customer: str, prompt: str) -> str:
    """Answers a prompt if the customer's quotas allow it, and records the tokens that it took."""
    input_tokens = len(prompt.split())
    # Each call of the model costs tokens, even if the customer repeats a request. A shared ID would count only once.
    call_id = f"{trace_label}/{new_id()}"
    quotas = [Quota(f"tokens/{customer}", "month", MONTHLY_LIMIT), Quota(f"tokens/{customer}", "day", DAILY_LIMIT)]
    quipu.reserve(quotas, input_tokens + MAX_OUTPUT_TOKENS, ttl=timedelta(minutes=2), id=call_id)
    try:
        answer, output_tokens = call_model(prompt)
    except Exception:
        quipu.settle(call_id, 0)
        raise
    answered_at = datetime.now(timezone.utc)
    quipu.settle(call_id, input_tokens + output_tokens)
    quipu.send_events(
        Event(name, tokens, subject=customer, labels={"model": "small"}, time=answered_at, id=call_id)
        for name, tokens in [("input_tokens", input_tokens), ("output_tokens", output_tokens)]
    )
    return answer


def invoice(month: str) -> None:
    """Prints the invoice lines of a closed month as CSV."""
    start = date.fromisoformat(f"{month}-01")
    end = (start + timedelta(days=31)).replace(day=1)
    lines: list[list[object]] = [["customer", "meter", "model", "tokens"]]
    for name in ["input_tokens", "output_tokens"]:
        report = quipu.usage(name, start=start, end=end, step="total", by=["subject", "model"])
        if not report.closed:
            sys.exit(f"the month is still open: when it has ended, run quipu close --tenant llm {end}")
        lines += ([row.subject, name, row.labels.get("model"), f"{row.value:f}"] for row in report.rows)
    csv.writer(sys.stdout, lineterminator="\n").writerows(lines)


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["chat", trace_label, customer, prompt]:
                print(chat(trace_label, customer, prompt))
            case ["invoice", month]:
                invoice(month)
            case _:
                sys.exit(__doc__)
    except QuipuError as error:
        sys.exit(f"{error.code}: {error}")
