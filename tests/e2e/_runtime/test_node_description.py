"""A node reports its description, and reports it again when it changes."""

from __future__ import annotations

import os

import attrs
import pytest

from pyswarm import ProcessExecutor
from pyswarm._api.sdk.backends.local import startup as describing
from pyswarm.errors import Unavailable
from pyswarm.model import NodeDescription, Resources
from support.swarms import WAIT_S, executor, one_node, until

pytestmark = pytest.mark.long


async def test_a_changed_description_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks keep running, and the node keeps its name and the labels that managers set."""
    monkeypatch.setattr(describing, "DESCRIBE_EVERY_S", 0.05)
    runs = executor()
    now = runs.describe()
    asked = 0

    def describe() -> NodeDescription:
        nonlocal asked
        asked += 1
        if asked == 2:
            raise Unavailable("busy just now")
        return now

    monkeypatch.setattr(runs, "describe", describe)
    async with one_node(executor=runs, labels={"rack": "1"}) as cluster:
        await cluster.node.label(zone="a")
        web = await cluster.services.create("web", image="sleeper")
        await web.wait_converged(timeout=WAIT_S)
        (before,) = await web.running()
        now = attrs.evolve(now, resources=Resources(nano_cpus=7, memory_bytes=7 << 30))

        def reported() -> NodeDescription:
            node = cluster._store_backend.node.store.node(cluster.node_id)
            assert node is not None and node.description is not None
            return node.description

        await until(lambda: reported().resources.nano_cpus == 7)
        assert reported().hostname == "node-1"
        assert reported().engine_labels["rack"] == "1"
        assert cluster.node.labels == {"zone": "a"}
        (after,) = await web.running()
        assert after.id == before.id


async def test_processes_are_offered_the_cpus_that_the_host_has_now(monkeypatch) -> None:
    async with ProcessExecutor() as measured, ProcessExecutor(cpus=1) as fixed:
        monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(96)), raising=False)
        assert measured.describe().resources.nano_cpus == 96 * 10**9
        assert fixed.describe().resources.nano_cpus == 10**9
