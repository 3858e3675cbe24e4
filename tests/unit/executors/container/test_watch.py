"""The engine's stream of events behind a proxy that cuts it."""

from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import Unavailable
from pyswarm.testing import LocalSwarm
from support.fake_engine import Engines, Reply

pytestmark = pytest.mark.virtual_time


class ProxiedEngines(Engines):
    """Each stream of events is cut after ``seconds``."""

    def __init__(self, seconds):
        super().__init__()
        self.seconds, self.streams, self.was_cut = seconds, 0, trio.Event()

    def executor(self, name):
        made, answer = super().executor(name), self[name]._answer

        async def forward(route, query, body):
            is_stream = route == ("GET", "events")
            return Reply(self._cut_stream()) if is_stream else await answer(route, query, body)

        self[name]._answer = forward
        return made

    async def _cut_stream(self):
        self.streams += 1
        await trio.sleep(self.seconds)
        self.was_cut.set()
        raise Unavailable("the connection was closed in the middle of the answer")
        yield


async def test_a_stream_that_is_always_cut_at_once_is_opened_less_and_less_often():
    engines = ProxiedEngines(0)
    async with LocalSwarm(1, 0, executor=engines.executor, virtual_time=True) as swarm:
        await (await swarm.leader()).services.create("web", image="app:1")
        await trio.sleep(30)
    assert 10 < engines.streams < 40


@asynccontextmanager
async def engine_with_a_task():
    """Yield a proxy that cuts each stream after 20 s, and the engine behind it."""
    engines = ProxiedEngines(20)
    async with LocalSwarm(1, 0, executor=engines.executor, virtual_time=True) as swarm:
        web = await (await swarm.leader()).services.create("web", image="app:1")
        await web.wait_converged(timeout=60)
        (engine,) = engines.values()
        yield engines, engine


async def test_a_hung_runtime_is_noticed_although_no_stream_lasts_until_its_check():
    async with engine_with_a_task() as (_, engine):
        engine.faults["GET /version"] = "hangs"
        await trio.sleep(90)
        assert "containerd or runc hangs" in engine.executor.outage


async def test_a_stream_that_breaks_with_its_engine_is_an_outage_however_short(caplog):
    async with engine_with_a_task() as (proxy, engine):
        await proxy.was_cut.wait()
        engine.is_away = True
        await trio.sleep(0.05)  # Docker 28 accepts connections again almost at once
        engine.is_away = False
        await trio.sleep(1)
        assert "takes no tasks until its engine is back" in caplog.text
        assert not engine.executor.outage


async def test_abandoned_containers_are_looked_for_after_each_gap_in_the_stream(caplog):
    async with engine_with_a_task() as (proxy, engine):
        engine.faults["GET /containers/json"] = "fails"
        await proxy.was_cut.wait()
        await trio.sleep(1)
        assert "cannot list the containers left by earlier runs" in caplog.text
