import shop
from flask import Flask
from prometheus_flask_exporter import PrometheusMetrics

app = Flask(__name__)
PrometheusMetrics(app)


@app.post("/orders")
def orders() -> tuple[str, int]:
    return shop.handle("orders")


@app.post("/errors")
def errors() -> tuple[str, int]:
    return shop.handle("errors")
