"""What the three Python services share. run_shop_test.go describes their behavior."""

import os

from prometheus_client import Counter

STATUSES = {"orders": 200, "errors": 500}

handled = Counter("shop_handled", "Requests that reached their handler.", ["handler"])
Counter("shop_starts", "Starts of the master process.").inc()
os.write(1, f"master {os.getpid()}\n".encode())


def handle(handler: str) -> tuple[str, int]:
    """Counts a request, and returns the body and the status of its response."""
    handled.labels(handler).inc()
    return str(os.getpid()), STATUSES[handler]
