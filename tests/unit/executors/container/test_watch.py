"""The engine's stream of events behind a proxy that cuts it."""

import pytest
import trio

from pyswarm import Unavailable
from pyswarm.testing import LocalSwarm
from support.fake_engine import Engines, Reply

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


class ProxiedEngines(Engines):
    """Each stream of events is cut after ``seconds``."""

    def __init__(self, seconds):
        super().__init__()
        self.seconds, self.streams = seconds, 0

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
        raise Unavailable("the connection was closed in the middle of the answer")
        yield


async def test_a_stream_that_is_always_cut_at_once_is_opened_less_and_less_often():
    engines = ProxiedEngines(0)
    async with LocalSwarm(1, 0, executor=engines.executor, virtual_time=True) as swarm:
        await (await swarm.leader()).services.create("web", image="app:1")
        await trio.sleep(30)
    assert 10 < engines.streams < 40


async def test_a_hung_runtime_is_noticed_although_no_stream_lasts_until_its_check():
    engines = ProxiedEngines(20)
    async with LocalSwarm(1, 0, executor=engines.executor, virtual_time=True) as swarm:
        web = await (await swarm.leader()).services.create("web", image="app:1")
        await web.wait_converged(timeout=60)
        (engine,) = engines.values()
        engine.faults["GET /version"] = "hangs"
        await trio.sleep(90)
        assert "containerd or runc hangs" in engine.executor.outage
