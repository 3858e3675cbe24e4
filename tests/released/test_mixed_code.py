"""``code=`` in a swarm with nodes of an earlier release."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster, Converged, FailedPrecondition, Unavailable
from released.stored import options
from support.mixed_versions import Lives, Upgrade, before_format_7, release as release
from support.swarms import WAIT_S, until

pytestmark = pytest.mark.long

WEB = {"image": "reader", "code": [json], "replicas": 4}


@before_format_7
async def test_code_waits_for_older_managers_and_avoids_older_workers(
    release: Path,
    tmp_path: Path,
) -> None:
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        addr = await swarm.start("a")
        token, worker = [await swarm.managers["a"].ask(f"token {r}") for r in ("manager", "worker")]
        await swarm.start("c", addr, worker)
        joins = Cluster.join([addr], token, **options("127.0.0.1:0", "b"))
        cluster = await lives.begin("b", joins)
        await cluster.wait_ready(timeout=WAIT_S)
        with pytest.raises(FailedPrecondition, match="code= is not known to all managers"):
            await cluster.services.create("web", **WEB)
        assert await cluster.configs.list() == []

        await swarm.stop("a")
        await swarm.start("a", is_new=True)

        async def is_upgraded() -> bool:
            with suppress(FailedPrecondition, Unavailable):
                return bool(await cluster.services.apply("web", **WEB))
            return False

        await until(is_upgraded)
        web = await cluster.services.get("web")
        assert isinstance(await web.wait_converged(timeout=WAIT_S), Converged)
        assert (await cluster.nodes.get("c")).id not in {t.node_id for t in await web.running()}
        pinned = await cluster.services.create("pinned", constraints=["node.hostname==c"], **WEB)
        assert "c lacks pyswarm 1.0.0 or later" in str((await pinned.explain())[0])
        await lives.end_all()
