"""Swarms in test suites that freeze time with freezegun or time-machine."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

pytestmark = pytest.mark.release

# Importing them here would make pyswarm replace trio's clock in all other tests.
if not (find_spec("freezegun") and find_spec("time_machine")):
    pytest.skip("needs freezegun and time-machine", allow_module_level=True)

# Each program has a process of its own, because it imports pyswarm while time is frozen.
FREEZERS = {
    "freezegun": "from freezegun import freeze_time as freeze",
    "time-machine": "import functools, time_machine\n"
    "freeze = functools.partial(time_machine.travel, tick=False)",
}

COMMON = """
import asyncio, dataclasses, datetime, time, trio, zoneinfo

@dataclasses.dataclass
class Invoice:
    due: datetime.datetime
    day: datetime.date
    either: str | datetime.date
    notes: dict

async def use(cluster):
    from pyswarm import DeadlineExceeded
    async with cluster.lock("invoice"):
        try:
            async with cluster.lock("invoice", timeout=0.1):
                raise AssertionError("the lock has two holders")
        except DeadlineExceeded:
            pass
    now, today = datetime.datetime.now(zoneinfo.ZoneInfo("Europe/Paris")), datetime.date.today()
    invoice = Invoice(now, today, today, {"sent": now, "paid": today})
    await cluster.objects(Invoice).apply("first", invoice)
    assert (await cluster.objects(Invoice).get("first")).spec == invoice
"""

PROGRAMS = {
    "blocking": """
with freeze("2024-02-29 12:00") as frozen:
    from pyswarm.blocking import Cluster
    with Cluster.init() as cluster, cluster.lock("job", ttl=30) as lease:
        frozen.move_to(datetime.datetime(2034, 1, 1, tzinfo=datetime.UTC))
        assert cluster.run(["echo", "hello"]).stdout == "hello\\n"
        assert lease.is_held
        assert time.gmtime().tm_year == 2034
""",
    "tls": """
async def main():
    from pyswarm import Cluster
    async with Cluster.init(listen_addr="127.0.0.1:0") as first:
        token = await first.join_token("manager")
        async with Cluster.join(first.addr, token, listen_addr="127.0.0.1:0") as second:
            await use(second)
with freeze("2001-02-03"):
    asyncio.run(main())
asyncio.run(main())
""",
    "frozen-after-the-start": """
from pyswarm import Cluster
async def main():
    async with Cluster.init() as cluster:
        for moment in ("2001-02-03", "2099-01-01"):
            with freeze(moment):
                await use(cluster)
        await use(cluster)
trio.run(main)
""",
    "imported-before-the-freeze": """
from pyswarm.testing import LocalSwarm
async def main():
    async with LocalSwarm(1, 0) as swarm:
        await use(await swarm.leader())
with freeze("2024-02-29 12:00"):
    trio.run(main)
trio.run(main)
""",
    "local-swarm": """
with freeze("2024-02-29 12:00"):
    from pyswarm.testing import LocalSwarm, VirtualEventLoop
    async def main(virtual_time):
        async with LocalSwarm(managers=3, virtual_time=virtual_time) as swarm:
            await use(await swarm.leader())
    trio.run(main, False)
    trio.run(main, True)
    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main(True))
""",
}


@pytest.mark.parametrize("freezer", FREEZERS)
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_swarm_works_while_time_is_frozen(freezer, program):
    source = f"{FREEZERS[freezer]}\n{COMMON}{PROGRAMS[program]}"
    done = subprocess.run(
        [sys.executable, "-c", source], capture_output=True, text=True, timeout=90
    )
    assert done.returncode == 0, done.stderr
