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
