"""The recipes work as written, under the real servers and a real Jupyter kernel."""

from __future__ import annotations

import json
import re
import shlex
import signal
import sys
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

import psutil
import pytest
import trio

from pyswarm._api.daemon.child import LINGER_S
from support.documented import BLOCK, released_marks, versions
from support.recipes import DEADLINE_S, running, section
from support.swarms import free_ports, until

PAGES = versions("docs/how-to/frameworks.md", "docs/recipes.md")
NEEDED = "pip install -r .ci/requirements.txt"

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="the tasks are processes"),
    pytest.mark.parametrize(
        "page",
        [pytest.param(page, marks=released_marks(page)) for page in PAGES],
        ids=lambda page: page.parts[-3],
    ),
]


def post(url: str) -> tuple[int, dict]:
    try:
        response = urlopen(Request(url, method="POST"), timeout=DEADLINE_S)
    except HTTPError as error:
        response = error
    with response:
        return response.status, json.load(response)


@pytest.mark.release
@pytest.mark.parametrize("framework", ["FastAPI", "Flask", "Django"])
def test_web_application_recipe_runs_its_tasks(page: Path, framework: str, tmp_path: Path) -> None:
    pytest.importorskip(framework.lower(), reason=NEEDED)
    text = section(page, framework)
    (tmp_path / "app.py").write_text(BLOCK.findall(text)[0])
    (port,) = free_ports(1)
    server = shlex.split(re.findall(r"```sh\n(.*)", text)[0].replace("8000", str(port)))
    url = f"http://127.0.0.1:{port}/services"

    def is_listening() -> bool:
        assert process.poll() is None
        try:
            return post(f"{url}/unknown/scale/1")[0] == 404
        except URLError:
            return False

    with running(["-m", *server], tmp_path) as process:
        trio.run(until, is_listening, DEADLINE_S)
        status, body = post(f"{url}/workers/scale/3")
        assert status == 200
        assert [psutil.Process(pid).cmdline() for pid in body["pids"]] == [["sleep", "3600"]] * 3


@pytest.mark.release
@pytest.mark.parametrize("worker_class", ["sync", "gevent"])
def test_reloading_and_recycling_workers_keeps_the_tasks(
    page: Path, worker_class: str, tmp_path: Path
) -> None:
    pytest.importorskip("gevent", reason=NEEDED)
    program = BLOCK.findall(section(page, "Flask"))[0]
    if "own_process" not in program:
        pytest.skip("this release has no own_process")
    # The first successor loads for longer than the node waits for a server without workers.
    slow = f"""
import pathlib, time
with pathlib.Path("boots").open("a") as boots:
    time.sleep({LINGER_S + 2} * (boots.tell() == 1))
    boots.write(".")
"""
    (tmp_path / "app.py").write_text(program if worker_class == "gevent" else slow + program)
    (port,) = free_ports(1)
    server = ["-m", "gunicorn", "app:app", "--bind", f"127.0.0.1:{port}", "-k", worker_class]
    server += ["--timeout", f"{DEADLINE_S:.0f}"]
    answers = []

    def ask() -> bool:
        with suppress(OSError):
            answers.append(post(f"http://127.0.0.1:{port}/services/workers/scale/1"))
            return True
        return False

    def boots() -> int:
        return (tmp_path / "stderr").read_text().count("Booting worker")

    with running([*server, "--max-requests", "2"], tmp_path) as process:
        trio.run(until, lambda: ask() and boots() > 1, DEADLINE_S)
        before = boots()
        process.send_signal(signal.SIGHUP)
        trio.run(until, lambda: boots() > before and ask(), DEADLINE_S)
        trio.run(until, ask, DEADLINE_S)
        task = psutil.Process(answers[0][1]["pids"][0])
    assert all(one == (200, {"pids": [task.pid]}) for one in answers)
    trio.run(until, lambda: not task.is_running(), DEADLINE_S)


def test_script_recipe_runs(page: Path, tmp_path: Path) -> None:
    (tmp_path / "script.py").write_text(BLOCK.findall(section(page, "A script"))[0])
    for _ in ("creates the swarm", "opens it again"):
        with running(["script.py"], tmp_path) as process:
            assert re.search(r"\d\d:\d\d:\d\d", process.stdout.readline())
        assert process.returncode == 0


@pytest.mark.release
def test_notebook_recipe_runs_in_a_jupyter_kernel(
    page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("IPYTHONDIR", "JUPYTER_RUNTIME_DIR", "JUPYTER_DATA_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name))
    manager = pytest.importorskip("jupyter_client.manager", reason=NEEDED)
    kernel, client = manager.start_new_kernel(DEADLINE_S, cwd=tmp_path)
    messages: list[dict] = []
    try:
        for cell in BLOCK.findall(section(page, "Jupyter")):
            reply = client.execute_interactive(
                cell, timeout=DEADLINE_S, output_hook=messages.append
            )
            assert reply["content"]["status"] == "ok", reply["content"]
        assert psutil.Process(kernel.provisioner.pid).children() == []
    finally:
        client.stop_channels()
        kernel.shutdown_kernel()
    table = [one for one in messages if one["msg_type"] == "execute_result"][-1]["content"]["data"]
    assert "workers.1" in table["text/html"] and "workers.2" in table["text/html"]
