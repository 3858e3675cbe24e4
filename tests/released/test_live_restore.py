"""Today's node adopts the supervisors and tasks that a release started."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster, ProcessExecutor
from pyswarm.model import TaskState
from released.releases import FORMATS
from support.mixed_versions import program, release as release
from support.swarms import WAIT_S, until

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="live restore needs Linux"),
]

OLD_NODE = """
import sys
from pyswarm import ProcessExecutor, blocking

state, pipe = sys.argv[1:]
script = f'echo before; read code < {pipe}; cat "$PYSWARM_SECRETS_DIR/key"; echo; exit $code'
with blocking.Cluster.init(state_dir=state, executor=ProcessExecutor(live_restore=True)) as cluster:
    cluster.secrets.create("key", b"hunter2")
    service = cluster.services.create(
        "waiter",
        command=["sh", "-c", script],
        env={"B": "2", "A": "1"},
        secrets=["key"],
        restart={"condition": "none"},
    )
    [task] = service.wait_converged(timeout=60).tasks
    print(task.status.pid, flush=True)
    sys.stdin.readline()
"""


@pytest.mark.parametrize(
    "release", [commit for commit, format in FORMATS.items() if format >= 3], indirect=True
)
async def test_a_task_survives_the_upgrade(release: Path, tmp_path: Path) -> None:
    state, pipe = tmp_path / "state", tmp_path / "pipe"
    os.mkfifo(pipe)
    async with program(release, "-c", OLD_NODE, state, pipe) as old:  # it is killed at the end
        pid = int(await old.line())

    async with Cluster.open(state, executor=ProcessExecutor(live_restore=True)) as cluster:
        try:
            await cluster.wait_ready(timeout=WAIT_S)
            service = await cluster.services.get("waiter")
            [task] = (await service.wait_converged(timeout=WAIT_S)).tasks
            assert task.status.pid == pid
            await trio.Path(pipe).write_text("7\n")

            async def has_failed() -> bool:
                return (await cluster.tasks.get(task.id)).status.state is TaskState.FAILED

            await until(has_failed)
            assert (await cluster.tasks.get(task.id)).status.exit_code == 7
            assert [line.text async for line in service.logs()] == ["before", "hunter2"]
        finally:
            await cluster.leave(force=True)  # stops the task if the test has failed
