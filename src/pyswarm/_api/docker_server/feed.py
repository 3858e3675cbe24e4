"""Streams the commits installed on this node, for clients that follow events.

A client's stream stays open while the node joins and leaves swarms; outside a swarm there are no
commits.
"""

import math
from collections.abc import AsyncGenerator, Callable
from contextlib import closing

import trio

from pyswarm._api.sdk import Member
from pyswarm._base.env import Clock
from pyswarm._base.steps import STEP_OBJECTS, batches
from pyswarm._core.docker_api.operations import FollowCommits
from pyswarm._core.node.coordination.listeners import interest_in_kinds
from pyswarm._core.store import Commit
from pyswarm.errors import Compacted, HostRefusal

NO_SWARM_PAUSE_S = 1.0
"""How soon a stream that was opened outside a swarm notices that the node is now in a swarm."""


async def follow_commits(
    member: Callable[[], Member], clock: Clock, operation: FollowCommits
) -> AsyncGenerator[Commit]:
    """Yield the commits, a large one in parts. Raises ``Compacted`` for a reader that is too slow,
    and after a snapshot replaced the store."""
    since, opened_at = operation.since, clock.realtime()
    until = math.inf if operation.until is None else operation.until
    while True:
        while (manager := _running_manager(member)) is None:
            if (left := until - clock.realtime()) <= 0:
                return
            await trio.sleep(min(left, NO_SWARM_PAUSE_S))
        if since is None and manager.is_catching_up:
            # The node is about to replay old commits, which must not appear as new events.
            since = opened_at
        store = manager.node.store
        after = store.version if since is None else store.compacted
        with closing(store.watch(after, operation.kinds)) as watch:
            while (manager := _running_manager(member)) is not None:
                if manager.node.store is not store:
                    hint = "list the objects and start a new watch"
                    raise Compacted("a snapshot replaced the store", hint=hint)
                commits = watch.take_part(STEP_OBJECTS)
                for commit in commits or ():
                    if commit.stamp > until:
                        return
                    if since is None or commit.stamp >= since:
                        for number, changes in enumerate(batches(commit.changes)):
                            if number:
                                await trio.lowlevel.checkpoint()
                            yield commit._replace(changes=tuple(changes))
                if commits is not None:
                    await trio.lowlevel.checkpoint()  # skipping a long history must not block
                elif (left := until - clock.realtime()) > 0:
                    with trio.move_on_after(left):
                        interest = interest_in_kinds(operation.kinds, watch.version)
                        watch.skip_to(await manager.node.wait_changed(interest) - 1)
                else:
                    return


def _running_manager(member: Callable[[], Member]) -> Member | None:
    """Return the running node if it is a manager."""
    try:
        manager = member()
    except HostRefusal:
        return None
    return manager if manager.node.halted is None else None
