"""The example programs do what they say."""

from __future__ import annotations

import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

EXAMPLES = Path(__file__).parents[3] / "examples"


def _run(name: str, *args: str) -> tuple[int, str]:
    command = [sys.executable, str(EXAMPLES / name), *args]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    lines = done.stderr.splitlines()
    assert not [line for line in lines if not line.startswith("loop.late")]  # a busy machine
    return done.returncode, done.stdout


@pytest.mark.long
def test_custom_orchestrator_keeps_services_running() -> None:
    command = [sys.executable, "-u", str(EXAMPLES / "own_scheduler.py"), "100"]
    wanted = {f"steady.{slot}" for slot in (1, 2, 3, 4)}
    told = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            told.append(line)
            running = [line.split()[0] for line in told if " runs on " in line]
            if wanted < set(running) and running.count("brittle.1") >= 2:  # it was replaced
                process.terminate()
                break
        else:
            pytest.fail(f"not all ran: {told}")
    assert not [line for line in told if line.startswith("steady.1 ended")]


@pytest.mark.long
def test_the_database_operator_backs_up_and_cleans_up() -> None:
    output = "orders {'running': 2}\nbacked up\n0 services and 0 secrets are left\n"
    assert _run("database_operator.py") == (0, output)
    assert len((EXAMPLES / "database_operator.py").read_text().splitlines()) <= 60


@pytest.mark.long
def test_the_ci_system_runs_a_pipeline_and_archives_it() -> None:
    assert _run("ci_system.py") == (
        0,
        "{'build': 'passed', 'ship': 'skipped', 'test': 'failed'}\n"
        "Record(result='failed', logs={'main-build': ['built'], 'main-test': ['1 test failed']})\n",
    )
    assert len((EXAMPLES / "ci_system.py").read_text().splitlines()) < 120


@pytest.mark.long
def test_the_ci_system_passes_its_test_under_faults() -> None:
    options = ["-n0", "-o", f"pythonpath={EXAMPLES}", "--swarm-seed=0"]
    command = [sys.executable, "-m", "pytest", *options, EXAMPLES / "test_ci_system.py"]
    subprocess.run(command, check=True)


@pytest.mark.long
def test_the_workflow_engine_passes_results_between_processes() -> None:
    assert _run("workflow_engine.py") == (0, "{'total': 14}\n")
    assert len((EXAMPLES / "workflow_engine.py").read_text().splitlines()) < 150


@pytest.mark.long
def test_the_workflow_engine_passes_its_tests_in_virtual_time(tmp_path: Path) -> None:
    for name in ("workflow_engine.py", "test_workflow_engine.py"):
        shutil.copy(EXAMPLES / name, tmp_path)
    subprocess.run([sys.executable, "-m", "pytest", "-p", "no:asyncio"], cwd=tmp_path, check=True)


@pytest.mark.long
def test_each_notebook_server_reports_only_its_own_progress() -> None:
    assert _run("notebook_servers.py") == (
        0,
        "ada: sees ['ada'], lacks write=Progress:grace\n"
        "grace: sees ['grace'], lacks write=Progress:ada\n",
    )
    assert len((EXAMPLES / "notebook_servers.py").read_text().splitlines()) <= 60


@pytest.mark.long
def test_the_failover_operator_promotes_a_replica() -> None:
    output = "the primary is orders-node-2\nthe primary is orders-node-3\n"
    assert _run("failover_operator.py") == (0, output)
    assert len((EXAMPLES / "failover_operator.py").read_text().splitlines()) <= 50


@pytest.mark.release
def test_the_replicated_application_keeps_its_settings_under_faults(tmp_path: Path) -> None:
    if not (find_spec("fastapi") and find_spec("httpx")):
        pytest.skip("fastapi and httpx are not installed")
    for name in ("replicated_app.py", "test_replicated_app.py"):
        shutil.copy(EXAMPLES / name, tmp_path)
    command = [sys.executable, "-m", "pytest", "-p", "no:asyncio", "--swarm-seeds=3"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert "= 3 passed" in done.stdout, done.stdout


@pytest.mark.long
def test_the_gpu_queue_preempts_queues_and_enforces_its_quota() -> None:
    code, output = _run("gpu_queue.py")
    assert code == 0
    assert output.splitlines() == [
        "pretrain: 3 running",
        "sweep: no suitable node (the gang needs room for all its tasks at once; "
        "insufficient resources on 1 node)",
        "team research would have 7 GPUs, but its quota is 6",
        "hotfix: 4 running",
        "pretrain: 0 running",
        "hotfix: 4 complete",
        "pretrain: 3 complete",
        "sweep: 2 complete",
        "left: []",
    ]
    assert len((EXAMPLES / "gpu_queue.py").read_text().splitlines()) <= 100


@pytest.mark.long
def test_job_farm_reports_the_log_and_exit_code_of_each_job() -> None:
    code, told = _run("job_farm.py", "echo hello", "sh -c 'echo oops; exit 3'")
    assert code == 1
    assert told == "passed (0): echo hello\nhello\nfailed (3): sh -c 'echo oops; exit 3'\noops\n"


@pytest.mark.long
def test_each_session_gets_a_server_of_its_own() -> None:
    code, told = _run("session_servers.py", "ada", "grace")
    ada, grace = (line.split() for line in told.splitlines())
    assert (code, ada[3], grace[3]) == (0, "ada,", "grace,")
    assert ada[0] != grace[0] and ada[-1] != grace[-1]  # addresses and processes


@pytest.mark.release
def test_dask_computes_on_workers_that_come_and_go() -> None:
    if find_spec("distributed") is None:
        pytest.skip("distributed is not installed")
    code, told = _run("dask_cluster.py")
    total, emptied = told.splitlines()
    assert (code, total) == (0, f"the sum of the squares is {sum(n * n for n in range(60))}")
    assert emptied == "scaled to 0 workers"


@pytest.mark.long
def test_a_web_application_survives_its_broken_workers() -> None:
    program = [sys.executable, str(EXAMPLES / "web_workers.py"), "0"]
    with subprocess.Popen(program, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            site = process.stdout.readline().rpartition("/")[0]
            for _ in range(5):  # more than there are workers
                try:
                    urlopen(f"{site}/0", timeout=60)
                except HTTPError as error:
                    with error:
                        assert error.code == 500
            with urlopen(f"{site}/40", timeout=60) as answer:
                assert answer.read().endswith(b": 25.0\n")
        finally:
            process.kill()
