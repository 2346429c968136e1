"""Programs that need an interpreter of their own."""

import subprocess
import sys
import textwrap
import threading
from pathlib import Path

import pytest
from harness import PATIENCE, Exchange, Node, Proxy, forward, hang


def run(address: str, program: str, *flags: str) -> None:
    """Checks that a program succeeds and logs nothing."""
    program = f"address = {address!r}\n" + textwrap.dedent(program)
    command = [sys.executable, "-B", *flags, "-c", program]
    source = Path(__file__).parents[1] / "src"
    process = subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=PATIENCE)
    assert not process.stderr, process.stderr
    assert process.returncode == 0


def test_without_aiohttp(node: Node) -> None:
    program = r"""
        import pytest, sys
        sys.modules["aiohttp"] = sys.modules["yarl"] = None
        from quipu_client import AsyncClient, Client, new_id

        assert Client(address).add(new_id()) == 1
        with pytest.raises(ImportError, match=r"quipu-client\[async\]"):
            AsyncClient(address)
    """
    run(node.http, program)


def test_gevent(proxy: Proxy) -> None:
    barrier = threading.Barrier(10, timeout=PATIENCE)

    def wait_for_all(exchange: Exchange) -> None:
        barrier.wait()
        forward(exchange)

    proxy.faults = [wait_for_all] * 10 + [forward] + [hang] * 10
    program = """
        from gevent import monkey; monkey.patch_all()
        import gevent.pool, pytest
        from quipu_client import Client, UnavailableError, new_id

        client = Client(address, tenant=new_id(), timeout=600, attempt_timeout=600)
        assert sorted(gevent.pool.Pool().map(client.add, "c" * 10)) == list(range(1, 11))
        assert client.get("c") == 10
        with pytest.raises(gevent.Timeout), gevent.Timeout(0.05):
            client.get("c")
        with pytest.raises(UnavailableError, match="timed out"):
            client.get("c", timeout=0.05)
    """
    run(proxy.address, program)


@pytest.mark.parametrize("client", ["shared", "AsyncClient(address)"])
@pytest.mark.parametrize("runner", ["asyncio.run", "run_without_shutdown", "run_without_closing"])
def test_ended_loops_leave_nothing(node: Node, client: str, runner: str) -> None:
    program = f"""
        import asyncio, contextlib, gc, os, weakref
        from quipu_client import AsyncClient

        def run_without_shutdown(call):
            with contextlib.closing(asyncio.new_event_loop()) as loop:
                loop.run_until_complete(call)

        def run_without_closing(call):
            asyncio.new_event_loop().run_until_complete(call)

        async def main():
            loops.add(asyncio.get_running_loop())
            client = {client}
            await client.get("c")
            if {runner} is asyncio.run:
                asyncio.create_task(client.get("c"))  # holds the client until the shutdown

        shared, loops, files = AsyncClient(address), weakref.WeakSet(), []
        for _ in range(5):
            {runner}(main())
            gc.collect()
            gc.collect()  # finalizers keep a loop alive for one collection
            files.append(len(os.listdir("/dev/fd")))
        assert len(loops) <= 1
        assert files[0] == files[-1], files
    """
    warnings = "always" if runner == "asyncio.run" else "ignore"
    run(node.http, program, f"-W{warnings}::ResourceWarning")
