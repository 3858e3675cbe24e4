"""An application's objects while it, or its swarm, runs the previous release."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

import pyswarm
from pyswarm import FailedPrecondition, NotFound
from released.socket_peer import Note
from support.calling_styles import daemon
from support.mixed_versions import PEER, Lives, Upgrade, program, release as release

pytestmark = pytest.mark.long


async def check_new_rules(cluster: pyswarm.Cluster) -> None:
    """Check the rules that do not wait for the move to the new format."""
    notes = cluster.objects(Note)
    await notes.apply("Ab", Note("first"), ttl=600)
    for call in notes.get, notes.remove, notes.renew:
        with pytest.raises(NotFound):
            await call("ab")
    for name, lifetime in ("ab", {"ttl": 600}), ("Ab ", {"ttl": 600}), ("Ab", {}):
        with pytest.raises(FailedPrecondition):
            await notes.apply(name, Note("second"), **lifetime)
    async with notes.hold("Held", Note("")), cluster.transaction() as tx:
        tx.objects(Note).update(await notes.get("Ab"), labels={"a": "b"})
    assert (await notes.get("Ab")).spec == Note("first") and await notes.list(label=[]) == []
    with pytest.raises(FailedPrecondition, match=r"a transaction with reads|needs pyswarm 2\.0"):
        await notes.modify("Ab", lambda old: Note("second"))
    assert (await cluster.swarm()).format == 12


async def test_a_replica_of_1_5_renews_by_writing_under_a_new_leader(release, tmp_path) -> None:
    async with trio.open_nursery() as nursery:
        swarm = Upgrade(tmp_path, release, lives := Lives(nursery))
        await swarm.found()
        await swarm.stop("b")
        await swarm.start("b", is_new=True)
        await check_new_rules(swarm.managers["b"].cluster)
        await swarm.stop("a")
        await swarm.start("a", is_new=True)
        while await swarm.leader() == "c":
            await swarm.stop("c")
            await swarm.leader()
            await swarm.start("c")
        await swarm.managers["c"].ask("renew")
        await check_new_rules(swarm.managers["b"].cluster)
        await lives.end_all()


async def test_a_client_of_1_5_renews_by_writing_after_the_move(release, tmp_path) -> None:
    async with daemon(tmp_path), program(release, PEER, "renewing", tmp_path) as user:
        assert await user.line() == "done"


async def test_a_daemon_of_1_5_serves_exact_names(release: Path, tmp_path: Path) -> None:
    async with program(release, PEER, "daemon", tmp_path) as server:
        assert await server.line() == "ready"
        async with pyswarm.Daemon.connect(tmp_path / "control.sock") as old:
            await old.init()
            await check_new_rules(old.cluster)
