"""A dispatcher with a real store, and a record of the messages that it sends."""

from __future__ import annotations

from typing import Any

from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.dispatch import Dispatcher
from pyswarm._core.dispatch.dispatcher import PERIOD_JITTER
from pyswarm._core.store import Commit, Store
from pyswarm.model import Node, NodeState, Swarm
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.session import Assignments, ManagerAddress, SessionOpened

WHY = Reason("test")
MANAGERS = (ManagerAddress("m", "m:1"),)
PERIOD = 5.0
LONGEST = PERIOD * (1 + PERIOD_JITTER)
SHORTEST = PERIOD * (1 - PERIOD_JITTER)


class DispatcherHarness:
    """A store, a dispatcher that hears of every commit, and what it says to whom."""

    def __init__(self, *nodes: str, state: NodeState = NodeState.READY) -> None:
        self.store = Store()
        self.now = 100.0
        self.write(Swarm(id="swarm", format=FORMAT))
        self.write(*(Node(id=id, state=state) for id in nodes))
        self.dispatcher = Dispatcher(self.store, self.now, Rng(1), period=PERIOD)

    def write(self, *objects: Any, gone: tuple[tuple[str, str], ...] = ()) -> Commit:
        tx = self.store.begin(self.store.version + 1, self.now)
        for one in objects:
            kind = type(one).__name__.lower()
            tx.create(one, WHY) if tx.get(kind, one.id) is None else tx.update(one, WHY)
        for kind, id in gone:
            tx.delete(kind, id, WHY)
        return self.store.install(tx)

    def commit(self, *objects: Any, gone: tuple[tuple[str, str], ...] = ()) -> list[Any]:
        commit = self.write(*objects, gone=gone)
        self.dispatcher.committed(commit.changes, self.store, MANAGERS, self.now)
        return self.said()

    def said(self, to: str = "") -> list[Any]:
        return [one.message for one in self.dispatcher.take() if to in ("", one.node_id)]

    def open(self, id: str) -> str:
        node = self.store.node(id)
        assert node is not None
        assert self.dispatcher.admits(node, id, id, self.now)
        self.dispatcher.opened(node, id, self.store, MANAGERS, self.now)
        opened, assignments = self.said()
        assert isinstance(opened, SessionOpened)
        assert isinstance(assignments, Assignments)
        assert assignments.full
        return opened.session_id

    def silent(self) -> tuple[tuple[str, NodeState, str], ...]:
        """Run the dispatcher at each deadline up to now, and return the nodes that timed out."""
        found: tuple[tuple[str, NodeState, str], ...] = ()
        while (at := self.dispatcher.wake_at()) is not None and at <= self.now:
            found += self.dispatcher.expired(self.store, at)
        return found
