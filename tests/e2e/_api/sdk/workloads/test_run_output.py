"""``cluster.run`` returns a program's output as it was written, or says that it cannot."""

from base64 import b64decode

import pytest

from pyswarm import Cluster, CompletedRun, FailedPrecondition, LocalSwarm, blocking
from pyswarm._api.sdk.workloads import jobs
from support.run_output import check_cut_output_raises, check_output_is_unchanged


def test_the_output_of_a_process_is_unchanged():
    with blocking.Cluster.init() as cluster:
        check_output_is_unchanged(cluster)


@pytest.mark.long
def test_reading_the_cut_output_of_a_process_raises():
    with blocking.Cluster.init() as cluster:
        check_cut_output_raises(cluster)


async def test_a_long_line_arrives_whole_from_another_node():
    line = "€" * 2**19

    async def talk(task):
        task.log(line)

    async with LocalSwarm(1, 1, images={"talk": talk}, virtual_time=True) as swarm:
        done = await swarm["node-1"].run(["talk"], image="talk", constraints=["node.role==worker"])
    assert (len(done.stdout), done.stdout.count("\n")) == (len(line) + 1, 1)


def test_only_the_incomplete_stream_cannot_be_read():
    done = CompletedRun(0, b"\xff", b"end", "node", "id", stderr_truncated=True)
    assert (done.stdout, done.stdout_bytes, done.stderr_tail) == ("\ufffd", b"\xff", "end")
    for name in ("stderr", "stderr_bytes"):
        with pytest.raises(FailedPrecondition, match="stderr of the command is incomplete"):
            getattr(done, name)
    data = done.to_dict()
    assert (data["stderr"], data["stderr_tail"], data["stdout"]) == (None, "end", "\ufffd")


async def test_the_log_of_a_call_does_not_reveal_its_result(monkeypatch):
    outputs, extract = [], jobs.extract_reply
    monkeypatch.setattr(jobs, "extract_reply", lambda *it: outputs.append(it[0]) or extract(*it))
    async with Cluster.init() as cluster:
        assert await cluster.call("os.path:basename", "/token-493021") == "token-493021"
    logged = b64decode(outputs[0].strip().partition(":")[2])
    assert logged and b"493021" not in logged
