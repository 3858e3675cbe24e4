"""``examples/apscheduler_store.py`` with the real APScheduler."""

import os
import runpy
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import pyswarm
from pyswarm.blocking import Cluster
from support.swarms import free_ports

base = pytest.importorskip("apscheduler.jobstores.base")

pytestmark = pytest.mark.release

EXAMPLE = Path(__file__).parents[3] / "examples" / "apscheduler_store.py"
PATIENCE_S = 120


def test_the_store_behaves_as_apschedulers_own(monkeypatch) -> None:
    example, soon = runpy.run_path(str(EXAMPLE)), datetime.now(UTC) + timedelta(hours=1)
    monkeypatch.setattr(time, "removed_function", print, raising=False)
    with Cluster.init() as cluster, ExitStack() as stack:
        stores = [example["SwarmJobStore"](cluster) for _ in range(2)]
        one, other = (example["SingletonScheduler"](jobstores={"default": s}) for s in stores)
        for scheduler in one, other:
            scheduler.start()
            stack.callback(scheduler.shutdown)
        ids = ["job", "Job", " ü\n" * 200]
        for minutes, id in enumerate(ids):
            one.add_job("time:time", "date", id=id, run_date=soon - timedelta(minutes=minutes))
        with pytest.raises(base.ConflictingIdError):
            other.add_job("time:time", id="job")
        assert [job.id for job in other.get_jobs()] == ids[::-1]

        other.pause_job(ids[2])
        one.add_job("time:removed_function", id="unreadable")
        monkeypatch.delattr(time, "removed_function")
        assert [job.id for job in one.get_jobs()] == ["Job", "job", ids[2]]
        assert stores[0].get_next_run_time() == soon - timedelta(minutes=1)
        assert [job.id for job in stores[0].get_due_jobs(soon)] == ["Job", "job"]
        assert stores[0].get_due_jobs(soon - timedelta(minutes=2)) == []

        job = one.get_job("job")
        other.remove_job("job")
        for call in lambda: stores[0].update_job(job), lambda: stores[0].remove_job("job"):
            with pytest.raises(base.JobLookupError):
                call()
        assert one.get_job("job") is None
        one.remove_all_jobs()
        assert stores[1].objects.list() == []


@pytest.mark.usefixtures("default_sigint")
def test_one_replica_runs_the_job_through_a_crash_and_a_lost_quorum(tmp_path) -> None:
    addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
    env = os.environ | {"PEERS": ",".join(addrs), "SECRET": pyswarm.new_secret()}
    outputs, running = [tmp_path / f"{number}.out" for number in range(3)], {}

    def start(number: int) -> None:
        command = [sys.executable, EXAMPLE, tmp_path / f"state-{number}", addrs[number]]
        with outputs[number].open("a") as output:
            running[number] = stack.enter_context(subprocess.Popen(command, stdout=output, env=env))
        stack.callback(running[number].kill)

    def ticks() -> list[int]:
        return [output.read_text().count("tick") for output in outputs]

    def active_replica() -> int:
        """Wait for three more runs, all of which one replica must make."""
        before, deadline = ticks(), time.monotonic() + PATIENCE_S
        while sum(now := ticks()) < sum(before) + 3:
            assert time.monotonic() < deadline, "the job no longer runs"
            time.sleep(0.2)
        [active] = [number for number in range(3) if now[number] > before[number]]
        return active

    def kill(number: int) -> None:
        running[number].kill()
        running.pop(number).wait()

    with ExitStack() as stack:
        for number in range(3):
            start(number)
        kill(first := active_replica())
        second = active_replica()
        kill(third := 3 - first - second)
        time.sleep(3)  # a run that has already begun may still print
        before = ticks()
        time.sleep(12)  # longer than the lease
        assert ticks() == before
        start(first)  # the quorum now needs the replica that has seen the outage
        active_replica()
        start(third)
        for number in first, second:
            running[number].send_signal(signal.SIGINT)
            assert running[number].wait(PATIENCE_S) == 0
