"""Stacks and custom objects in a swarm with a manager of a release that does not know them."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest
import trio

from pyswarm import Cluster
from pyswarm.errors import FailedPrecondition
from pyswarm.model.formats import FORMAT
from released.stored import options
from support.mixed_versions import Lives, Upgrade, release as release
from support.swarms import WAIT_S, until

FILE = """
services:
  web: {image: reader, secrets: [key], deploy: {replicas: 2}}
secrets: {key: {file: key}}
"""


@attrs.frozen
class Setting:
    value: str


@pytest.mark.long
@pytest.mark.parametrize("release", ["e0c1718"], indirect=True)
async def test_stacks_require_all_managers_to_be_upgraded(release: Path, tmp_path: Path) -> None:
    file, key = tmp_path / "stack.yml", tmp_path / "key"
    file.write_text(FILE)
    key.write_text("one")
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        remote = await swarm.start("a")
        token = await swarm.managers["a"].ask("token manager")
        joins = Cluster.join([remote], token, **options("127.0.0.1:0", "new"))
        new = await lives.begin("new", joins)

        assert await swarm.managers["a"].leads()
        assert (await new.stacks.diff("shop", file)).changes, "looking is possible"
        with pytest.raises(FailedPrecondition, match="not known to all managers") as refused:
            await new.stacks.deploy("shop", file)
        assert "managers that run an older release: a" in refused.value.hint
        with pytest.raises(FailedPrecondition, match="not known to all managers"):
            await new.objects(Setting).create("colour", Setting("red"))
        assert await new.secrets.list() == [], "nothing is written"
        await swarm.managers["a"].create("plain")
        assert [one.name for one in await new.services.list()] == ["plain"]

        await swarm.stop("a")
        await swarm.start("a", is_new=True)

        async def is_upgraded() -> bool:
            return (await new.swarm()).format >= FORMAT - 1

        await until(is_upgraded)
        shop = await new.stacks.deploy("shop", file)
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        key.write_text("two")
        await new.stacks.deploy("shop", file)
        await shop.rollback()
        key.write_text("one")
        assert not await new.stacks.diff("shop", file)
        await lives.end_all()


@pytest.mark.long
@pytest.mark.parametrize("release", ["63c9c65f"], indirect=True)
async def test_an_older_leader_is_not_sent_what_it_ignores(release: Path, tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        remote = await swarm.start("a")
        token = await swarm.managers["a"].ask("token manager")
        joins = Cluster.join([remote], token, **options("127.0.0.1:0", "new"))
        new = await lives.begin("new", joins)
        assert await swarm.managers["a"].leads()

        with pytest.raises(FailedPrecondition, match="max-unavailable is not known to all"):
            async with new.transaction() as tx:
                tx.services.create("web", image="reader", max_unavailable=1)
        node = await new.nodes.get(new.node_id)
        with pytest.raises(FailedPrecondition, match="graceful drains are not known to all"):
            await node.drain(graceful=True)
        await node.drain()
        await lives.end_all()
