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
from support.documented import BLOCK, place_of, previous_case, versions
from support.recipes import DEADLINE_S, running, section
from support.swarms import free_ports, until

TODAYS, *RELEASED = versions("docs/how-to/frameworks.md")
NEEDED = "pip install -r .ci/requirements.txt"

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="the tasks are processes"),
]


def recipes(*headings: str) -> pytest.MarkDecorator:
    """Run a test with the text of each section, also from the previous page if that differs."""
    cases = [pytest.param(one, section(TODAYS, one), id=one) for one in headings]
    for page in RELEASED:
        cases += [previous_case(place_of(page, one), one, section(page, one)) for one in headings]
    return pytest.mark.parametrize(("heading", "text"), cases)


def post(url: str) -> tuple[int, dict]:
    try:
        response = urlopen(Request(url, method="POST"), timeout=DEADLINE_S)
    except HTTPError as error:
        response = error
    with response:
        return response.status, json.load(response)


@pytest.mark.release
@recipes("FastAPI", "Flask", "Django")
def test_web_application_recipe_runs_its_tasks(heading: str, text: str, tmp_path: Path) -> None:
    pytest.importorskip(heading.lower(), reason=NEEDED)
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
@recipes("Flask")
@pytest.mark.parametrize("worker_class", ["sync", "gevent"])
def test_reloading_and_recycling_workers_keeps_the_tasks(
    heading: str, text: str, worker_class: str, tmp_path: Path
) -> None:
    pytest.importorskip("gevent", reason=NEEDED)
    program = BLOCK.findall(text)[0]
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


@recipes("A script")
def test_script_recipe_runs(heading: str, text: str, tmp_path: Path) -> None:
    (tmp_path / "script.py").write_text(BLOCK.findall(text)[0])
    for _ in ("creates the swarm", "opens it again"):
        with running(["script.py"], tmp_path) as process:
            assert re.search(r"\d\d:\d\d:\d\d", process.stdout.readline())
        assert process.returncode == 0


@pytest.mark.release
@recipes("Jupyter")
def test_notebook_recipe_runs_in_a_jupyter_kernel(
    heading: str, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("IPYTHONDIR", "JUPYTER_RUNTIME_DIR", "JUPYTER_DATA_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name))
    manager = pytest.importorskip("jupyter_client.manager", reason=NEEDED)
    kernel, client = manager.start_new_kernel(DEADLINE_S, cwd=tmp_path)
    messages: list[dict] = []
    try:
        for cell in BLOCK.findall(text):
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
