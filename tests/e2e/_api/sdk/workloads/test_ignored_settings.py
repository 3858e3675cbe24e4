"""A setting has its effect, is refused, or is named in a warning; and no spec resets a counter."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyswarm import Cluster, InvalidArgument
from pyswarm.model import IPAMOptions
from support.swarms import one_node


@pytest.mark.parametrize(
    ("options", "warning"),
    [
        ({"ports": ["8080:80"]}, "port 8080/tcp is not opened"),
        ({"ports": [80]}, "start the node with listen_addr"),
        ({"preferences": ["spread=node.hostname"]}, "preference 'node.hostname' is ignored"),
        ({"limit_memory": "64m"}, "memory_bytes is not enforced by this node's CallableExecutor"),
        ({"user": "guest", "tty": True}, "CallableExecutor rejects tasks that set user, tty"),
    ],
)
async def test_service_warns_about_ignored_settings(options, warning: str) -> None:
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper")
        assert web.warnings == ()
        await web.update(**options)
        other = await cluster.services.create("other", image="sleeper", ports=["81:81"])
        assert other.warnings == (), "a program on the host's network opens this port itself"
        assert len(web.warnings) == 1 and warning in web.warnings[0]


@pytest.mark.parametrize("key", ["zone", "node.label.zone"])
async def test_a_preference_that_would_not_spread_the_tasks_is_refused(key: str) -> None:
    async with one_node() as cluster:
        with pytest.raises(InvalidArgument, match=r"spread over node\.labels\.KEY"):
            await cluster.services.create("web", image="sleeper", preferences=[f"spread={key}"])


async def test_network_warns_about_ignored_settings() -> None:
    async with one_node() as cluster:
        assert (await cluster.networks.create("plain")).warnings == ()
        odd = await cluster.networks.create("odd", ipv6=True, ipam=IPAMOptions(options={"a": "b"}))
        assert odd.warnings == (
            "network odd: the default IPAM driver has no options, and ignores a",
            "network odd gets no IPv6 addresses; give it an IPv6 subnet",
        )


async def test_an_internal_network_warns_if_tasks_share_the_network_of_their_host() -> None:
    async with Cluster.init() as cluster:
        [warning] = (await cluster.networks.create("back", internal=True)).warnings
        assert "can still connect to the outside" in warning
    async with one_node() as simulated:
        assert (await simulated.networks.create("back", internal=True)).warnings == ()


@pytest.mark.parametrize("way", ["stack", "apply", "update"])
async def test_the_same_spec_replaces_no_task_after_a_forced_update(
    way: str, tmp_path: Path
) -> None:
    file = tmp_path / "stack.yml"
    file.write_text("services: {web: {image: sleeper}}")
    async with one_node() as cluster:
        await cluster.stacks.deploy("s", file)
        web = await cluster.services.get("s_web")
        spec = web.value.spec
        before = (await web.update(force=True).wait_converged(timeout=20)).tasks
        if way == "stack":
            await cluster.stacks.deploy("s", file)
        else:
            await (cluster.services.apply if way == "apply" else web.update)(spec)
        assert (await web.wait_converged(timeout=20)).tasks == before
