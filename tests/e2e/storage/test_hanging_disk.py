"""A manager's disk hangs during a write that it makes on its event loop."""

import subprocess
import sys
from contextlib import AsyncExitStack

import pytest
import trio

from pyswarm import Cluster

MANAGER = """
import os, sys, threading, time, trio
from pyswarm import Cluster
from pyswarm.storage.writer import SyncEstimate

state_dir, flag, *joining = sys.argv[1:]
SyncEstimate.is_quick = lambda self, now: True  # whatever disk the test runs on

NAME = "pwritev" if hasattr(os, "RWF_DSYNC") else "pwrite"

def hanging(*args, write=getattr(os, NAME)):
    if os.path.exists(flag) and threading.current_thread().name != "pyswarm disk":
        os.write(1, b"hangs")
        while os.path.exists(flag):
            time.sleep(0.1)
    return write(*args)

setattr(os, NAME, hanging)

async def main():
    options = {"state_dir": state_dir, "listen_addr": "127.0.0.1:0", "name": "frozen"}
    node = Cluster.join(joining[:1], joining[1], **options) if joining else Cluster.init(**options)
    async with node as cluster:
        os.write(1, f"{cluster.addr} {await cluster.join_token('manager')}".encode())
        await trio.sleep_forever()

trio.run(main)
"""


async def report_of(cluster):
    while True:
        for problem in (await cluster.health()).problems:
            if "frozen" in problem.message:
                return problem
        await trio.sleep(0.2)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="it replaces the write calls of Linux")
@pytest.mark.parametrize("is_leader", [True, False])
async def test_the_other_managers_go_on_and_report_it_until_the_write_ends(tmp_path, is_leader):
    flag, others, joining = tmp_path / "hangs", [], []
    async with AsyncExitStack() as stack:
        if not is_leader:
            others.append(await stack.enter_async_context(Cluster.init(listen_addr="127.0.0.1:0")))
            joining = [others[0].addr, await others[0].join_token("manager")]
        command = [sys.executable, "-c", MANAGER, tmp_path / "state", flag, *joining]
        process = await trio.lowlevel.open_process(command, stdout=subprocess.PIPE)
        stack.push_async_callback(process.stdout.aclose)
        stack.push_async_callback(process.wait)
        stack.callback(process.kill)
        addr, token = (await process.stdout.receive_some()).decode().split()
        while len(others) < 2:
            node = Cluster.join([addr], token, listen_addr="127.0.0.1:0", name=f"m{len(others)}")
            others.append(await stack.enter_async_context(node))
        while sum(one.is_voter for one in (await others[0].status()).managers) < 3:  # noqa: ASYNC110
            await trio.sleep(0.1)

        flag.touch()
        with trio.fail_after(30):
            for number in range(10):  # a write that finds others queued is left to the thread
                await others[number % 2].configs.create(f"config-{number}", b"data")
                await trio.sleep(0.1)
            assert await process.stdout.receive_some() == b"hangs"
            for cluster in others:
                problem = await report_of(cluster)
                assert problem.code in ("manager-unreachable", "node-down")
                assert "restart it" in problem.message

        flag.unlink()
        with trio.fail_after(60):
            for cluster in others:
                while not (await cluster.health()).is_healthy:  # noqa: ASYNC110
                    await trio.sleep(0.2)
