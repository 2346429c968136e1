import shop
from fastapi import FastAPI, Response
from prometheus_fastapi_instrumentator import Instrumentator

app = FastAPI()
Instrumentator().instrument(app).expose(app)


@app.post("/orders")
def orders() -> Response:
    return Response(*shop.handle("orders"))


@app.post("/errors")
async def errors() -> Response:
    return Response(*shop.handle("errors"))
