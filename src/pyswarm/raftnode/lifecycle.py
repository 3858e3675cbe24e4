"""Runs a :class:`~pyswarm.raftnode.RaftNode`, and reports how it ended."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import trio

from pyswarm.raftnode.statemachine import MachineFailed

if TYPE_CHECKING:
    from pyswarm.raftnode.node import RaftNode


@asynccontextmanager
async def run_raft(node: RaftNode) -> AsyncIterator[RaftNode]:
    """Run a member while the block is open. The storage stays open: its owner closes it.

    Raises ``WriteFailed`` when the disk has failed, which cancels the block; a full disk is waited
    for, but raises ``DiskFull`` when a new group is started by force. Raises ``DiskLost`` when the
    disk is not the one that the other members know, and ``OSError`` if the transport cannot listen
    on its address. When the state machine could not make or restore a snapshot, its exception comes
    in a group whose text names the method (``node.failure`` is a ``MachineFailed``).
    """
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(node.transport.run, node.receive)
            nursery.start_soon(node.drive)
            try:
                yield node
            finally:
                node.end()
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        failure = node.failure
        if failure is not None:
            others = group.split(lambda one: one is failure or one.__cause__ is failure)[1]
            if others is None:  # only the failure and its effects
                if isinstance(failure, MachineFailed):
                    raise failure.group() from None
                raise failure from None
        raise
