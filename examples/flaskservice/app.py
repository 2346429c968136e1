"""A small Flask service whose Prometheus metrics survive its crashes, because quipu run starts it.

Nothing in this file refers to Quipu. See examples/README.md.
"""

import random
import time

from flask import Flask, abort
from prometheus_client import Counter
from prometheus_flask_exporter import PrometheusMetrics  # type: ignore[import-untyped]

PRODUCTS = {"coffee", "tea"}

app = Flask(__name__)
PrometheusMetrics(app, group_by="url_rule")  # counts the requests, and serves /metrics
reviews = Counter("reviews_posted", "Reviews that were saved.", ["product"])


@app.post("/reviews/<product>")
def post_review(product: str) -> str:
    """Saves a review. It takes up to 20 ms, and one in fifty fails."""
    if product not in PRODUCTS:
        abort(404)
    time.sleep(random.uniform(0, 0.02))
    if random.randrange(50) == 0:
        abort(500)
    reviews.labels(product).inc()
    return f"Thank you for reviewing our {product}.\n"
