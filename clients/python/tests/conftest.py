import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest
from harness import PATIENCE, Connect, Exchange, Node, Proxy, run_node

from quipu_client import AsyncClient, Client, new_id


class OnLoop:
    """Gives an AsyncClient the interface of Client, so that each test covers both."""

    def __init__(self, client: AsyncClient, loop: asyncio.AbstractEventLoop) -> None:
        self.client = client
        self.loop = loop

    def __getattr__(self, name: str) -> Any:
        async def call(*args: Any, **kwargs: Any) -> Any:
            result = getattr(self.client, "aclose" if name == "close" else name)(*args, **kwargs)
            if isinstance(result, AsyncClient):
                return OnLoop(result, self.loop)
            if isinstance(result, AsyncIterator):
                return [element async for element in result]
            return await result

        return lambda *args, **kwargs: self.loop.run_until_complete(call(*args, **kwargs))


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with run_node(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def proxy(node: Node) -> Iterator[Proxy]:
    with Proxy(Exchange, node.http) as proxy:
        yield proxy


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Returns a constructor of clients for a new tenant."""
    defaults: dict[str, Any] = {"tenant": new_id(), "timeout": PATIENCE, "attempt_timeout": PATIENCE}
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as clients:

        def connect(servers: Any, **options: Any) -> Any:
            options = defaults | options
            if request.param == "blocking":
                return clients.enter_context(Client(servers, **options))
            return clients.enter_context(closing(OnLoop(AsyncClient(servers, **options), loop)))

        yield connect
        if canceled := asyncio.all_tasks(loop):
            loop.run_until_complete(asyncio.wait(canceled))


@pytest.fixture
def client(connect: Connect, proxy: Proxy) -> Client:
    return connect(proxy.address)
