"""The service of examples/llm, with a model that prints a mark for each token and obeys its prompt."""

import asyncio
import os
from dataclasses import replace

import service

app = service.app
service.MONTHLY_LIMIT = service.DAILY_LIMIT = int(os.environ["TOKEN_LIMIT"])
service.CALLS_PER_MINUTE = int(os.environ["CALL_LIMIT"])
original_plan = service.plan


async def call_model(prompt):
    print("<input>" * len(prompt), flush=True)
    for word in prompt:
        if word == "fail":
            raise RuntimeError("the model failed")
        await asyncio.sleep(3600 if word == "stall" else 0.001)
        print("<output>", flush=True)
        yield word + " "


def plan(customer):
    """Keeps the rate limit from resetting during a test."""
    return [replace(quota, step="total") if quota.step == "minute" else quota for quota in original_plan(customer)]


service.call_model = call_model
service.plan = plan
