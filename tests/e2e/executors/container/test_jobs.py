"""``cluster.run``, ``cluster.call`` and published ports, with the containers of a real engine."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from pyswarm import (
    Cluster,
    ContainerExecutor,
    DeadlineExceeded,
    FailedPrecondition,
    RemoteError,
    blocking,
)
from support import job_endings, remote_functions as remote
from support.code_archives import INVALID, as_code
from support.containers import WITH_PYTHON
from support.engines import IMAGE, NAMES, EngineProcess, engine
from support.result_files import check_result_files
from support.run_output import check_cut_output_raises, check_output_is_unchanged
from support.swarms import WAIT_S, until

pytestmark = pytest.mark.release


@pytest.fixture(scope="module", params=NAMES)
def an_engine(request: pytest.FixtureRequest) -> Iterator[EngineProcess]:
    with engine(request.param, has_network=request.param == "docker") as one:
        yield one


@pytest.fixture
def cluster(an_engine: EngineProcess) -> Iterator[blocking.Cluster]:
    with blocking.Cluster.init(executor=ContainerExecutor(an_engine.address)) as cluster:
        yield cluster
        assert cluster.services.list() == cluster.secrets.list() == cluster.locks.list() == []
        trio.run(until, lambda: not an_engine.containers())


def test_run_returns_the_exit_code_and_output(cluster) -> None:
    script = "echo $WORD; echo oops >&2; exit 3"
    options = {"image": IMAGE, "networks": ["host"]}
    done = cluster.run(["sh", "-c", script], env={"WORD": "grüß"}, **options)
    assert (done.exit_code, done.stdout, done.stderr) == (3, "grüß\n", "oops\n")
    missing = cluster.run(["no-such-program"], **options)
    assert missing.exit_code == 127 and "no-such-program" in missing.error
    assert cluster.run(["/etc/passwd"], **options).exit_code == 126
    with pytest.raises(FailedPrecondition, match="localhost/unknown"):
        cluster.run(["true"], image="localhost/unknown")
    with pytest.raises(DeadlineExceeded):
        cluster.run(["sleep", "1000"], timeout=1, stop_grace_period=0, **options)


def test_run_returns_the_output_as_it_was_written(cluster) -> None:
    check_output_is_unchanged(cluster, image=IMAGE, networks=["host"])
    check_cut_output_raises(cluster, image=IMAGE, networks=["host"])


async def test_a_function_is_repeated_only_if_its_work_was_not_done(an_engine) -> None:
    options = {"networks": ["host"], "read_only": True, **WITH_PYTHON}
    async with Cluster.init(executor=ContainerExecutor(an_engine.address)) as cluster:
        await job_endings.check_returns_are_final(cluster, **options)
        await job_endings.check_stops_are_repeated(cluster, job_endings.STOPPED[:1], **options)


def test_call_returns_a_large_result_or_the_exception(cluster) -> None:
    call = cluster.call.options(networks=["host"], timeout=WAIT_S, **WITH_PYTHON)
    assert call(remote.zeros, 1_000_000) == bytes(1_000_000)
    with pytest.raises(RemoteError, match="raised KeyError: 'key'"):
        call(remote.fail, "key")
    with pytest.raises(RemoteError, match="python3"):
        call.options(mounts=[])(remote.zeros, 1)


async def test_a_container_of_any_user_leaves_its_result(an_engine: EngineProcess) -> None:
    options = {"image": IMAGE, "networks": ["host"], "user": "1234", "read_only": True}
    async with Cluster.init(executor=ContainerExecutor(an_engine.address)) as cluster:
        await check_result_files(cluster, **options)
        job = await cluster.services.create(
            "function",
            function="support.remote_functions:slot_of",
            mode="replicated-job",
            result_limit=16,
            networks=["host"],
            **WITH_PYTHON,
        )
        await job.wait_converged(timeout=WAIT_S, check=True)
        assert await job.results() == {0: 0}
        job = await cluster.map("m", remote.invert, [2, 0], networks=["host"], **WITH_PYTHON)
        ends = {index: result async for index, result in job.as_completed()}
        assert ends[0] == 0.5 and "Decimal(1 / n)" in ends[1].remote_traceback
        for service in await cluster.services.list():
            await service.remove(wait=True, timeout=WAIT_S)
        await until(lambda: not an_engine.containers())


TWO_REPLICAS = """
import sys
from urllib.request import urlopen
from pyswarm import ContainerExecutor, blocking

with blocking.Cluster.init(executor=ContainerExecutor(sys.argv[1])) as cluster:
    web = cluster.services.create(
        "web", image=sys.argv[2], ports=["80:80", "80@host"], replicas=2, stop_grace_period=0,
        command=["sh", "-c", "echo $PYSWARM_TASK_ID > /tmp/index.html; exec httpd -f -h /tmp"],
        ready="http:80/",
    )
    tasks = web.wait_converged(timeout=60).tasks
    ask = lambda *address: urlopen("http://%s:%d" % address, timeout=60).read().decode().strip()
    assert [ask(*cluster.address(task, 80)) for task in tasks] == [task.id for task in tasks]
    seen = set()
    while seen != {task.id for task in tasks}:
        seen.add(ask("127.0.0.1", 80))
"""


def test_a_node_without_a_network_publishes_the_ports_of_containers(an_engine) -> None:
    if not an_engine.has_network:
        pytest.skip("this engine has no bridge")
    program = [sys.executable, "-c", TWO_REPLICAS, an_engine.address, IMAGE]
    subprocess.run([*an_engine.beside, *program], check=True, timeout=100)


def test_containers_get_the_callers_code_in_a_volume_that_ends_with_them(
    cluster, an_engine, tmp_path
) -> None:
    (tmp_path / "shop/deep").mkdir(parents=True, mode=0o700)
    (tmp_path / "shop/deep/grüße.py").write_text("def report(): return 'shipped'")
    (tmp_path / "types.py").write_text("")
    options = {**WITH_PYTHON, "code": [tmp_path], "networks": ["host"]}
    assert cluster.call.options(**options)("shop.deep.grüße:report") == "shipped"
    script = ["sh", "-c", 'cat "$PYTHONPATH"/shop/deep/*']
    options = {"image": IMAGE, "code": [tmp_path], "user": "guest", "read_only": True}
    assert cluster.run(script, **options).stdout == "def report(): return 'shipped'"
    secret = cluster.secrets.create("token", b"x")
    script = ["sh", "-c", 'ls "$PYSWARM_CODE_DIR/shop"']
    job = cluster.services.create(
        "job", command=script, mode="replicated-job", secrets=[secret], **options
    )
    job.wait_converged(timeout=WAIT_S)
    assert [line.text for line in job.logs()] == ["deep"]
    volumes = [Path(volume["Mountpoint"]) for volume in an_engine.ask("GET", "/volumes")["Volumes"]]
    assert any((volume / "shop").is_file() for volume in volumes)
    assert not [file for volume in volumes for file in volume.glob("shop/deep/*")]
    job.remove()
    secret.remove()
    with pytest.raises(FailedPrecondition, match="code cannot be unpacked"):
        cluster.run(["true"], image=IMAGE, configs=as_code(cluster, INVALID["link"]))
    trio.run(until, lambda: not an_engine.ask("GET", "/volumes")["Volumes"])
