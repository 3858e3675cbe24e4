"""A new user's first steps work on macOS, which ``simulate_macos.py`` stands in for on Linux."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from pyswarm import new_secret
from support.documented import BLOCK, ROOT
from support.macos import MACOS_PYTHON
from support.swarms import free_ports, until

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform == "win32", reason="the simulation needs Linux"),
]

README = (ROOT / "README.md").read_text(encoding="utf-8")
DEEP = "too-long-for-a-socket-" * 5
TIMEOUT_S = 200


@pytest.fixture(autouse=True)
def new_user(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYSWARM_HOST_NETWORK", raising=False)


def python(*args):
    done = subprocess.run([*MACOS_PYTHON, *args], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stdout + done.stderr
    return done.stdout


def output_of(program):
    Path("program.py").write_text(dedent(program), encoding="utf-8")
    return python("program.py")


def readme_example(marker):
    [text] = [text for text in BLOCK.findall(README) if marker in text]
    return text


def test_readme_replica_runs_its_processes(monkeypatch):
    monkeypatch.setenv("SECRET", new_secret())
    address = f"127.0.0.1:{free_ports(1)[0]}"
    text = readme_example("Cluster.form(").replace("s3://company/app", "backup")
    text = text.replace('"app.internal", managers=3', f'["{address}"], listen_addr="{address}"')
    assert "app.internal" not in text and "s3:" not in text
    assert "converged" in output_of(text).lower()


def test_readme_controller_runs_its_processes():
    text = readme_example("cluster.controller(")
    assert output_of(text + "print(db.status['running'])") == "2\n"


@pytest.mark.release
def test_readme_placement_test_passes():
    Path("test_example.py").write_text(readme_example("def test_"), encoding="utf-8")
    assert "1 passed" in python("-m", "pytest", "-p", "no:asyncio", "test_example.py")


@pytest.mark.release
def test_readme_quickstart_runs():
    assert python(ROOT / "examples" / "quickstart.py")


@pytest.mark.release
async def test_readme_commands_work_with_a_deep_state_directory(tmp_path):
    start, init, *rest = (line.split() for line in re.findall(r"^    pyswarm (.*)", README, re.M))
    init += ["--listen-addr", f"127.0.0.1:{free_ports(1)[0]}"]
    control = tmp_path / DEEP / "control.sock"
    command = [*MACOS_PYTHON, "-m", "pyswarm", *start, "--state-dir", control.parent]
    with subprocess.Popen(command) as daemon:
        try:
            await until(control.exists, TIMEOUT_S)
            for words in (init, *rest, ["service", "ls"]):
                output = python("-m", "pyswarm", "--on", f"unix://{control}", *words)
        finally:
            daemon.terminate()
    assert "3/3" in output
    assert not control.exists()


def test_reset_connections_stop_neither_the_node_nor_its_dashboard():
    program = f"""
    import socket, struct
    from http.client import HTTPConnection
    from urllib.parse import urlsplit
    from pyswarm.blocking import Cluster

    node, web = {free_ports(2)}
    listening = Cluster.init(listen_addr=f"127.0.0.1:{{node}}")
    with listening as one, one.web(f"127.0.0.1:{{web}}") as page:
        for port in (node, web) * 30:
            with socket.create_connection(("127.0.0.1", port)) as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with Cluster.join(one.addr, one.join_token("worker"), listen_addr="127.0.0.1:0"):
            browser = HTTPConnection("127.0.0.1", web)
            browser.request("GET", urlsplit(page.url).path)
            print(len(one.nodes.list()), browser.getresponse().status)
    """
    assert output_of(program) == "2 200\n"


@pytest.mark.parametrize(
    "start",
    [
        "init()",
        *(
            pytest.param(
                f"open_or_init({DEEP!r}, listen_addr='127.0.0.1:0', "
                f"shared=True, own_process={own})",
                id=f"shared, own_process={own}",
                marks=pytest.mark.release,
            )
            for own in (False, True)
        ),
    ],
)
def test_task_with_grants_connects_although_its_socket_has_a_long_path(start):
    task = """
    import sys
    from pyswarm.blocking import Cluster

    with Cluster.connect() as cluster, cluster.lock("reports"):
        print("locked on", sys.platform)
    """
    program = f"""
    import sys
    from pyswarm import Grants
    from pyswarm.blocking import Cluster

    with Cluster.{start} as cluster:
        job = cluster.services.create(
            "reports",
            command=[sys.executable, "-c", {dedent(task)!r}],
            grants=Grants(locks=["reports"]),
            mode="replicated-job",
            restart_condition="none",
        )
        print(job.wait_converged(), *job.logs())
    """
    assert "locked on darwin" in output_of(program)
