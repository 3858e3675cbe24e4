"""Using a cluster before it was started, or starting it wrongly, says what to do."""

from __future__ import annotations

import pytest

from pyswarm import CallableExecutor, Cluster, Daemon, InvalidArgument, LocalSwarm, blocking
from pyswarm.errors import FailedPrecondition, NotStarted

USAGE = r"`async with … as cluster:` or `cluster = await ….start\(\)`"


@pytest.mark.parametrize(
    ("misuse", "error", "words"),
    [
        (lambda one: one.services, NotStarted, f"not started, so it has no `services` .*{USAGE}"),
        (lambda one: one.__await__(), TypeError, f"not awaited but started: use {USAGE}"),
        (lambda one: one.__enter__(), TypeError, "pyswarm.blocking for a plain `with`"),
    ],
)
def test_unstarted_cluster_raises_a_helpful_error(misuse, error, words) -> None:
    with pytest.raises(error, match=words):
        misuse(Cluster.init())


@pytest.mark.parametrize(
    "misuse", [lambda one: one.services, lambda one: one.node_id, lambda one: one.status()]
)
def test_unstarted_blocking_cluster_raises_not_started(misuse) -> None:
    with pytest.raises(NotStarted, match=r"not started.*`with … as cluster:`"):
        misuse(blocking.Cluster.init())


async def test_unstarted_local_swarm_raises_not_started() -> None:
    with pytest.raises(NotStarted, match="LocalSwarm was not started"):
        await LocalSwarm().leader()


def test_repr_shows_that_the_object_is_not_started() -> None:
    assert repr(Daemon.connect("x")).startswith("<Daemon, not started: use `async with")
    assert repr(blocking.Cluster.init()).startswith("<Cluster, not started")


async def test_cluster_can_be_started_only_once() -> None:
    startable = Cluster.init(executor=CallableExecutor({}))
    async with startable as cluster:
        assert cluster.is_leader
        with pytest.raises(NotStarted, match="belongs to the started Cluster"):
            _ = startable.services
        with pytest.raises(FailedPrecondition, match=r"not started with start\(\)"):
            await cluster.aclose()
    with pytest.raises(RuntimeError, match="started once already: create another"):
        await startable.start()


async def test_other_api_misuse_gets_a_helpful_message() -> None:
    async with Cluster.init(executor=CallableExecutor({})) as cluster:
        assert repr(cluster.events()) == "<Stream new: read it with `async for`>"
        with pytest.raises(InvalidArgument, match="hypothetical change: 'drain'") as caught:
            await cluster.plan("drain")
        assert caught.value.hint.startswith("Drain, Lose")


@pytest.mark.parametrize("cls", [Cluster, blocking.Cluster])
def test_block_that_is_never_entered_warns_at_the_line_that_created_it(cls) -> None:
    with pytest.warns(RuntimeWarning, match="this Cluster was never entered") as caught:
        cls.init()
    assert caught[-1].filename == __file__
