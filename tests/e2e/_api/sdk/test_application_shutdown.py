"""Whole programs: a FastAPI application under uvicorn, SIGTERM, and the end of the interpreter."""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="processes")]

WAIT_S = 60
PAGE = Path(__file__).parents[4] / "docs" / "how-to" / "embed.md"

APPLICATION = """
from contextlib import asynccontextmanager
from fastapi import FastAPI, Request
from pyswarm import Cluster

@asynccontextmanager
async def lifespan(app):
    async with Cluster.open_or_init("state") as cluster:
        yield {"cluster": cluster}

app = FastAPI(lifespan=lifespan)

@app.post("/services/{name}/scale/{replicas}")
async def scale(request: Request, name: str, replicas: int):
    service = await request.state.cluster.services.get(name)
    await service.scale(replicas)
    return service.to_dict()
"""

TEST_ROUTES = """
import anyio, asyncio, threading, trio
from fastapi.responses import StreamingResponse
from pyswarm._api.sdk.sync import to_blocking

@app.post("/services/{name}")
async def create(request: Request, name: str):
    command = ["sh", "-c", "echo hello; exec sleep 1000"]
    service = await request.state.cluster.services.create(name, command=command)
    await service.wait_converged()

@app.get("/services/{name}/logs")
async def logs(request: Request, name: str):
    service = await request.state.cluster.services.get(name)
    return StreamingResponse(f"{line}\\n" async for line in service.logs(follow=True))

@app.get("/blocking/{name}/logs")
def blocking_logs(request: Request, name: str):
    cluster = request.state.cluster
    service = to_blocking(cluster._store_backend.loop, cluster).services.get(name)
    return StreamingResponse(f"{line}\\n" for line in service.logs(follow=True))

@app.post("/counts")
async def counts(request: Request):
    in_node = request.state.cluster._store_backend.loop.ask(trio.lowlevel.current_statistics)
    threads = [one for one in threading.enumerate() if not one.name.startswith(("Trio", "AnyIO"))]
    busy = anyio.to_thread.current_default_thread_limiter().borrowed_tokens
    return [len(threads) + busy, len(asyncio.all_tasks()), in_node.tasks_living]
"""


@contextmanager
def python(directory: Path, *arguments: str, **options) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, *arguments]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(command, cwd=directory, **output, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_fastapi_application_shuts_down_cleanly_after_viewers_disconnect(tmp_path: Path) -> None:
    pytest.importorskip("fastapi")
    (tmp_path / "app.py").write_text(APPLICATION + TEST_ROUTES)
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        uvicorn = ("-m", "uvicorn", "app:app", "--no-access-log", f"--fd={fd}")
        server = stack.enter_context(python(tmp_path, *uvicorn, pass_fds=[fd]))
        client = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def post(path: str):
            with client.open(url + path, b"", WAIT_S) as response:
                return json.load(response)

        post("/services/web")
        assert post("/services/web/scale/1")["spec"]["mode"]["replicas"] == 1
        before = post("/counts")
        with ExitStack() as viewers:
            for api in ["blocking"] * 20 + ["services"] * 100:
                lines = viewers.enter_context(client.open(f"{url}/{api}/web/logs", None, WAIT_S))
                assert lines.readline() == b"hello\n"
            assert post("/counts")[2] >= before[2] + 100
        until(lambda: all(now <= then for now, then in zip(post("/counts"), before, strict=True)))
        server.terminate()
        output, _ = server.communicate(timeout=WAIT_S)
    assert "Application shutdown complete" in output and "Traceback" not in output


PRELUDE = """
import asyncio, logging, signal, sys, threading, time, trio
from pyswarm import CallableExecutor, Cluster, blocking

# A busy machine causes this warning. Any other one still fails the test.
logging.lastResort.addFilter(lambda record: not record.getMessage().startswith("loop.late "))
has_begun = threading.Event()

def worker(task):
    print("running", flush=True)
    has_begun.set()
    task.wait_stop(None)
    print("stopped cleanly", flush=True)

options = dict(state_dir="state", executor=CallableExecutor({"worker": worker}))
"""
SCRIPTS = {
    "A blocking script": """
LINE
with blocking.Cluster.init(**options) as cluster:
    cluster.services.create("web", image="worker")
    cluster.wait_stopped()
""",
    "asyncio": """
async def main():
    stop = asyncio.Event()
    LINE
    async with Cluster.init(**options) as cluster:
        await cluster.services.create("web", image="worker")
        await stop.wait()
asyncio.run(main())
""",
    "trio": """
async def main():
    async with Cluster.init(**options) as cluster:
        await cluster.services.create("web", image="worker")
        LINE
trio.run(main)
""",
}


@pytest.mark.parametrize("host", SCRIPTS)
def test_the_documented_line_stops_cleanly_on_sigterm(host: str, tmp_path: Path) -> None:
    line = re.search(rf"^\| {host} \| `([^`]*SIGTERM[^`]*)`", PAGE.read_text(), re.M)[1]
    with python(tmp_path, "-c", PRELUDE + SCRIPTS[host].replace("LINE", line)) as process:
        assert process.stdout.readline() == "running\n"
        process.terminate()
        assert (process.stdout.read(), process.wait(WAIT_S)) == ("stopped cleanly\n", 0)


@pytest.mark.parametrize(
    "script",
    [
        "cluster = blocking.Cluster.init(**options).start()\n"
        "cluster.services.create('web', image='worker').wait_converged()",
        "cluster = asyncio.run(Cluster.init(**options).start())\n"
        "web = asyncio.run(cluster.services.create('web', image='worker'))\n"
        "asyncio.run(web.wait_converged())",
    ],
    ids=["blocking", "asyncio"],
)
def test_a_started_node_stops_with_the_interpreter(script: str, tmp_path: Path) -> None:
    # A task counts as running once its call is scheduled, and an earlier stop cancels that call.
    with python(tmp_path, "-c", f"{PRELUDE}{script}\nhas_begun.wait()") as process:
        output, _ = process.communicate(timeout=WAIT_S)
    assert (output, process.returncode) == ("running\nstopped cleanly\n", 0)
