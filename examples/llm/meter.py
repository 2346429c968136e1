"""Meters an LLM API with Quipu. docs/guides/llm.md explains it.

    meter.py chat REQUEST_ID CUSTOMER PROMPT
    meter.py invoice
"""

import csv
import datetime
import decimal
import http.client
import json
import os
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid

TENANT_URL = f"http://{os.environ.get('QUIPU_SERVER', '127.0.0.1:8080')}/v1/tenants/llm"
MAX_OUTPUT_TOKENS = 50
MONTHLY_LIMIT, DAILY_LIMIT = 1000, 70


class QuipuError(Exception):
    """A rejection that a retry cannot change. code is its name, such as "quota-exceeded"."""

    def __init__(self, problem):
        super().__init__(problem["detail"])
        self.code = problem["type"].rpartition(":")[2]


def request(method, path, body=None, deadline=30):
    """Sends a request until it gets a final answer. Each request in this file is safe to repeat."""
    headers = {"Content-Type": "application/json"}
    if token := os.environ.get("QUIPU_TOKEN"):
        headers["Authorization"] = f"Bearer {token}"
    data = None if body is None else json.dumps(body, default=str).encode()  # a Decimal stays exact as a string
    end, delay = time.monotonic() + deadline, 0.05
    while True:
        try:
            with urllib.request.urlopen(urllib.request.Request(TENANT_URL + path, data, headers, method=method), timeout=10) as response:
                return json.load(response, parse_float=decimal.Decimal)
        except urllib.error.HTTPError as error:
            if error.code < 500:
                rejection = QuipuError(json.load(error))
                if error.code != 429:  # 429 means that the node is overloaded
                    raise rejection from None
            failure = error
        except (OSError, http.client.HTTPException) as error:
            failure = error
        if time.monotonic() > end:
            raise failure
        time.sleep(delay)
        delay = min(2 * delay, 2)


def call_model(prompt):
    """Stands in for the model. It returns the answer and the number of output tokens."""
    words = prompt.split()[::-1][:MAX_OUTPUT_TOKENS]
    return " ".join(words), len(words)


def chat(request_id, customer, prompt):
    """Answers a prompt if the customer's quotas allow it, and records the tokens that it took."""
    input_tokens = len(prompt.split())
    # Each call of the model costs tokens, even if the customer repeats a request. Quipu would count a shared ID only once.
    call_id = f"{request_id}/{uuid.uuid4()}"
    reservation = "/reservations/" + urllib.parse.quote(call_id, safe="")
    request("PUT", reservation, {
        "quotas": [
            {"name": f"tokens/{customer}", "step": "month", "limit": MONTHLY_LIMIT},
            {"name": f"tokens/{customer}", "step": "day", "limit": DAILY_LIMIT},
        ],
        "amount": input_tokens + MAX_OUTPUT_TOKENS,
        "timeoutMs": 120_000,
    })
    try:
        answer, output_tokens = call_model(prompt)
    except Exception:
        request("POST", reservation + "/settle", {"amount": 0})
        raise
    answered_at = datetime.datetime.now(datetime.timezone.utc).isoformat()
    request("POST", reservation + "/settle", {"amount": input_tokens + output_tokens})

    response = request("POST", "/events", {"events": [
        {"id": call_id, "name": name, "time": answered_at, "subject": customer, "labels": {"model": "small"}, "value": tokens}
        for name, tokens in [("input_tokens", input_tokens), ("output_tokens", output_tokens)]
    ]})
    if response["rejected"]:
        raise RuntimeError(f"the usage of {call_id} was not recorded: {response['results']}")
    return answer


def invoice(out):
    """Closes the last month, and writes its invoice lines as CSV."""
    today = datetime.date.fromisoformat(request("GET", "/time-zone")["now"][:10])
    end = today.replace(day=1)
    start = (end - datetime.timedelta(days=1)).replace(day=1)
    request("PUT", "/usage/closed", {"before": str(end)})

    lines = csv.writer(out, lineterminator="\n")
    lines.writerow(["customer", "meter", "model", "tokens"])
    for name in ["input_tokens", "output_tokens"]:
        query = {"name": name, "from": start, "to": end, "step": "total", "by": "subject,model", "limit": 10_000}
        while True:
            page = request("GET", "/usage?" + urllib.parse.urlencode(query))
            lines.writerows([row["subject"], name, row.get("labels", {}).get("model"), row["value"]] for row in page["rows"])
            if "cursor" not in page:
                break
            query["cursor"] = page["cursor"]


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["chat", request_id, customer, prompt]:
                print(chat(request_id, customer, prompt))
            case ["invoice"]:
                invoice(sys.stdout)
            case _:
                sys.exit(__doc__)
    except QuipuError as error:
        sys.exit(f"{error.code}: {error}")
