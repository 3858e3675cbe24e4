"""A container engine's stream of events, which outlasts restarts of the engine."""

from collections import deque
from collections.abc import AsyncGenerator, Mapping
from decimal import Decimal
from typing import Any

import trio

from pyswarm._io.clock import wall_time
from pyswarm._io.docker_client.engine import EngineClient
from pyswarm.errors import Unavailable

RETRY_S = 0.5

# The number of events that are remembered to detect duplicates: more than engines send in a second.
SEEN_EVENTS_MAX = 1000


async def engine_events(
    client: EngineClient, query: Mapping[str, str]
) -> AsyncGenerator[Mapping[str, Any]]:
    """Yield the events for the query parameters of ``GET /events``, up to the time ``until``.

    The stream outlasts a restart of the engine. After a reconnection it asks for the events since
    the time of the last event, and skips duplicates, which it recognises by their content.
    ``since`` must be a Unix time in seconds, which may have a fraction.
    """
    parameters = dict(query)
    began = (
        int(Decimal(query["since"]) * 1_000_000_000) if "since" in query else int(wall_time() * 1e9)
    )
    resumed_at, last = 0, began
    seen: deque[Mapping[str, Any]] = deque(maxlen=SEEN_EVENTS_MAX)
    while True:
        try:
            async with client.open("GET", "/events", parameters) as reply:
                async for event in reply.values():
                    at = int(event.get("timeNano") or 0)
                    if at <= resumed_at and (at < began or event in seen):
                        continue
                    seen.append(event)
                    last = max(last, at)
                    yield event
            if "until" in query:
                return
        except Unavailable:
            pass  # it may come back
        if last:
            resumed_at, parameters["since"] = last, str(last // 1_000_000_000)
        await trio.sleep(RETRY_S)
