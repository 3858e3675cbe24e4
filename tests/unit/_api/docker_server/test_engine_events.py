"""A container engine's events across a broken connection."""

from __future__ import annotations

from contextlib import aclosing, asynccontextmanager
from types import SimpleNamespace

import pytest

from pyswarm._api.docker_server import engine_events as module
from pyswarm.errors import Unavailable


class RestartingEngine:
    """An engine whose first stream breaks after ``breaks_after`` events."""

    def __init__(self, milliseconds, breaks_after):
        self.times = [ms * 1_000_000 for ms in milliseconds]
        self.breaks_after = breaks_after

    @asynccontextmanager
    async def open(self, method, path, query):
        limit, self.breaks_after = self.breaks_after, None

        async def values():
            for at in [at for at in self.times if at >= float(query["since"]) * 1e9][:limit]:
                yield {"timeNano": at}
            if limit is not None:
                raise Unavailable("the engine has stopped")

        yield SimpleNamespace(values=values)


@pytest.mark.parametrize("breaks_after", [0, 1, 2])
async def test_a_reconnection_yields_no_events_from_before_since(breaks_after, monkeypatch):
    monkeypatch.setattr(module, "RETRY_S", 0)
    engine = RestartingEngine([100_200, 100_500, 100_700, 101_100], breaks_after)
    async with aclosing(module.engine_events(engine, {"since": "100.5", "until": "102"})) as events:
        times = [event["timeNano"] // 1_000_000 async for event in events]
    assert times == [100_500, 100_700, 101_100]
