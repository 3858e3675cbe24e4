"""The results of tasks that are processes: their files, signals, live restore and backups."""

import sys

import pytest
import trio

from pyswarm import Cluster, ProcessExecutor
from support.result_files import CASES, NO_FILE, check_result_files
from support.swarms import WAIT_S, until

JOB = {"mode": "replicated-job", "result_limit": "1k", "retry_exit_codes": []}

STEPS = """
def count(task) -> int:
    return 9 + task.slot

def unencodable(task):
    return [object()]
"""


async def test_only_a_regular_file_within_the_limit_is_a_result():
    links = {
        'echo x > a; ln -s "$PWD/a" "$F"': NO_FILE,
        'echo x > a; ln a "$F"': NO_FILE,
    }
    async with Cluster.init() as cluster:
        await check_result_files(cluster, CASES | links)


@pytest.mark.long
async def test_new_code_repairs_the_failed_indexes_of_a_map(tmp_path):
    module = tmp_path / "trials.py"
    module.write_text("import os\ndef invert(n): return 1 / n if n >= 0 else os.abort()")
    async with Cluster.init() as cluster:
        job = await cluster.map("m", "trials:invert", [2, 0, -1], code=[module])
        ends = {index: result async for index, result in job.as_completed()}
        assert ends[0] == 0.5 and "1 / n" in ends[1].remote_traceback
        assert "index 2 of job m has no result: task: non-zero exit" in str(ends[2])
        module.write_text("async def invert(n, task): return task.slot")
        await job.update(code=[module])
        await job.retry_failed()
        await job.wait_converged(timeout=WAIT_S)
        again = await cluster.map("m", "trials:invert", [2, 0, -1], code=[module])
        assert await again.results() == {0: 0.5, 1: 1, 2: 2}


@pytest.mark.long
async def test_a_function_returns_its_result_unless_that_cannot_be_encoded(tmp_path):
    (tmp_path / "steps.py").write_text(STEPS)
    options = {**JOB, "code": [tmp_path / "steps.py"]}
    async with Cluster.init() as cluster:
        count, unencodable = [
            await cluster.services.create(name, function=f"steps:{name}", **options)
            for name in ("count", "unencodable")
        ]
        await count.wait_converged(timeout=WAIT_S, check=True)
        assert await count.results() == {0: 9}
        reason = (await unencodable.wait_converged(timeout=WAIT_S, check=False)).reason
        assert "a result of type list cannot be encoded" in reason


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="live restore needs Linux")
async def test_a_result_survives_live_restore_and_a_backup(tmp_path):
    def node():
        return Cluster.open_or_init(tmp_path / "node", executor=ProcessExecutor(live_restore=True))

    script = (
        'until [ -e "$0/go" ]; do sleep 0.05; done; echo hi > "$PYSWARM_RESULT_FILE"; >"$0/done"'
    )
    async with node() as cluster:
        job = await cluster.services.create("job", command=["sh", "-c", script, tmp_path], **JOB)
        await until(job.running)
    await trio.Path(tmp_path / "go").touch()
    await until(trio.Path(tmp_path / "done").exists)
    async with node() as cluster:
        job = await cluster.services.get("job")
        await job.wait_converged(timeout=WAIT_S, check=True)
        assert (await job.results(), len(await job.tasks())) == ({0: b"hi\n"}, 1)
        await cluster.backup(tmp_path / "backup")
    restore = [sys.executable, "-m", "pyswarm", "restore", "backup", "restored"]
    await trio.run_process(restore, cwd=tmp_path)
    async with Cluster.open(tmp_path / "restored") as cluster:
        assert await (await cluster.services.get("job")).results() == {0: b"hi\n"}
