"""A Flask service that counts 100 rows while it loads."""

import os

from flask import Flask
from opentelemetry import metrics

app = Flask(__name__)


@app.get("/status/<int:code>")
def status(code: int) -> tuple[str, int]:
    return "", code


@app.get("/exception")
def exception() -> str:
    raise RuntimeError("unhandled")


metrics.get_meter("shop").create_counter("rows_loaded").add(100)
os.write(1, b"loaded the rows\n")
