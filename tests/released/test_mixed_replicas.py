"""A swarm that a release formed is upgraded in place, and then maintains its own membership."""

from __future__ import annotations

import os
import sys

import pytest
import trio

from pyswarm import Cluster
from pyswarm.model.formats import FORMAT
from released.releases import package_of
from released.stored import FORM_SECRET, options
from support.mixed_versions import RELEASED, Lives, Program, program
from support.swarms import WAIT_S, free_ports

pytestmark = pytest.mark.release

RELEASE = "acce7656"  # the first with Cluster.form


async def test_a_rolling_upgrade_makes_the_worker_a_spare(tmp_path, tmp_path_factory) -> None:
    package = package_of(RELEASE, tmp_path_factory)
    peers = [f"127.0.0.1:{port}" for port in free_ports(4)]

    async def wait_for_voters(cluster: Cluster, count: int, *, managers: int) -> list[str]:
        with trio.fail_after(WAIT_S):
            while True:
                members = [one for one in await cluster.nodes.list() if one.manager is not None]
                voters = [one.id for one in members if one.manager.is_voter]
                if (len(voters), len(members)) == (count, managers):
                    return voters
                await trio.sleep(0.05)

    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        old: dict[str, Program] = {}
        for number, addr in enumerate(peers):
            words = RELEASED / "member.py", tmp_path / str(number), addr, "--form", *peers
            old[addr] = await lives.begin(addr, program(package, *words))
        for replica in old.values():
            await replica.line()
        is_manager = {addr: await old[addr].ask("manages") == "true" for addr in peers}
        worker, *managers = sorted(peers, key=is_manager.__getitem__)
        assert not is_manager[worker]
        await old[managers[0]].ask("create before")

        new: dict[str, Cluster] = {}
        for addr in (worker, *managers):
            await lives.end(addr)
            name = str(peers.index(addr))
            given = {"peers": peers, "managers": 3, "secret": FORM_SECRET, **options(addr, name)}
            new[addr] = await lives.begin(addr, Cluster.form(tmp_path / name, **given))
            if addr == managers[0]:  # a manager of the release would give every learner a vote
                assert not new[worker].is_manager
                await old[managers[1]].ask("create during")

        await wait_for_voters(new[managers[0]], 3, managers=4)
        await lives.end(managers[0])
        await lives.end(managers[1])
        survivor = new[worker]
        assert survivor.node_id in await wait_for_voters(survivor, 3, managers=4)
        assert {one.name for one in await survivor.services.list()} == {"before", "during"}
        await lives.end_all()


@pytest.mark.parametrize(("release", "format"), [("a111ef92", 5), ("bd098373", 6)])
async def test_status_shows_the_upgrade_through_an_older_replica(
    release, format, tmp_path, tmp_path_factory
) -> None:
    package = package_of(release, tmp_path_factory)
    old, other, new = peers = sorted(f"127.0.0.1:{port}" for port in free_ports(3))
    given = {"peers": peers, "secret": FORM_SECRET, "timeout": WAIT_S, **options(new, "new")}

    def old_replica(name: str, addr: str):
        words = RELEASED / "member.py", tmp_path / name, addr, "--form", *peers
        return program(package, *words)

    async with (
        old_replica("old", old),
        old_replica("other", other),
        Cluster.form(tmp_path / "new", **given),
    ):
        command = [sys.executable, "-m", "pyswarm", "--on", f"pyswarm://{old}", "status"]
        environment = os.environ | {"PYSWARM_SECRET": FORM_SECRET}
        done = await trio.run_process(command, env=environment, capture_stdout=True)
    assert f"format    {format}; format {FORMAT} waits for the upgrade of" in done.stdout.decode()
