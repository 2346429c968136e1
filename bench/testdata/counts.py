"""Counts for the scenario "run". The argument is "inc" or "observe". Each line of input is one of these commands:

    count CALLS SERIES            counts in that many series in turn
    recycle WORKERS CALLS SERIES  forks one worker after another, each of which counts and exits

The answer is a line with the CPU seconds of this process.
"""

import os
import sys
import time

from prometheus_client import Counter, Histogram

requests = Counter("requests", "Requests.", ["method", "code", "handler"])
durations = Histogram("duration_seconds", "Durations.", ["method", "code", "handler"])


def count(calls: int, series: int, first: int = 0) -> None:
    handlers = [f"/items/{(first + i) % series}" for i in range(min(calls, series))]
    if sys.argv[1] == "inc":
        for i in range(calls):
            requests.labels("GET", "200", handlers[i % series]).inc()
    else:
        for i in range(calls):
            durations.labels("GET", "200", handlers[i % series]).observe(0.03)


def recycle(workers: int, calls: int, series: int) -> None:
    for worker in range(workers):
        pid = os.fork()
        if pid == 0:
            count(calls, series, first=worker * calls)
            os._exit(0)
        os.waitpid(pid, 0)


for line in sys.stdin:
    command, *arguments = line.split()
    start = time.process_time()
    if command == "count":
        count(*map(int, arguments))
    else:
        recycle(*map(int, arguments))
    print(time.process_time() - start, flush=True)
