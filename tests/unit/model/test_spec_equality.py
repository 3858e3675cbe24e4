"""Specs that mean the same are equal, and an update between them replaces no task."""

from __future__ import annotations

import pytest

from pyswarm import ContainerSpec, InvalidArgument, LocalSwarm
from pyswarm.model import Mount
from pyswarm.model.rules.differences import differences
from pyswarm.model.rules.limits import LABELS
from support.swarms import executor


def test_environment_order_matters_only_for_duplicate_names() -> None:
    def spec(*env: str, image: str = "a") -> ContainerSpec:
        return ContainerSpec(image, env=env)

    assert len({spec("A=1", "B=2", "A=3"), spec("B=2", "A=1", "A=3")}) == 1
    assert spec("A=1", "A=3") != spec("A=3", "A=1")
    changed = differences(spec("A=1", "B=2"), spec("B=2", "A=1", image="b"))
    assert [one.field for one in changed] == ["image"]


def test_order_visible_to_a_task_affects_equality() -> None:
    for name, items in {"args": ("a", "b"), "mounts": (Mount("/a"), Mount("/b"))}.items():
        assert ContainerSpec("a", **{name: items}) != ContainerSpec("a", **{name: items[::-1]})


async def test_reordering_sets_replaces_no_task() -> None:
    sets = {
        "env": ["B=2", "A=1"],
        "secrets": ["a", "b"],
        "configs": ["a", "b"],
        "networks": ["a", "b"],
        "ports": ["80", "443"],
        "constraints": ["node.role==manager", "node.labels.zone!=x"],
    }
    async with LocalSwarm(1, 0, executor=lambda _: executor(), virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        for name in "ab":
            await cluster.secrets.create(name, b"1")
            await cluster.configs.create(name, b"1")
            await cluster.networks.create(name)
        web = await cluster.services.apply("web", image="sleeper", **sets)
        before = (await web.wait_converged()).tasks
        reordered = {keyword: items[::-1] for keyword, items in sets.items()}
        for replicas in (1, 2):
            web = await cluster.services.apply(
                "web", image="sleeper", replicas=replicas, **reordered
            )
            after = (await web.wait_converged()).tasks
            assert before[0].id in [task.id for task in after]
            assert all(task.endpoint.ports == before[0].endpoint.ports for task in after)


async def test_every_kind_of_object_has_the_limit_on_labels() -> None:
    labels = {f"k{number}": "" for number in range(LABELS.maximum + 1)}
    async with LocalSwarm(1, 0, executor=lambda _: executor(), virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        for request in (
            lambda: cluster.secrets.create("a", b"1", labels=labels),
            lambda: cluster.configs.create("a", b"1", labels=labels),
            lambda: cluster.objects(Mount).create("a", Mount("/a"), labels=labels),
            lambda: cluster.node.update(labels=labels),
        ):
            with pytest.raises(InvalidArgument, match="too many labels"):
                await request()
