"""Finds a task for a new TCP or UDP client, by trying the tasks in turn until one accepts."""

from abc import ABC, abstractmethod
from typing import Generic, TypeVar

from pyswarm._core.network import Target
from pyswarm._io.dataplane.mesh.proxy import AVOID_REFUSED_S, AVOID_UNREACHABLE_S, RETRY_S, Proxy
from pyswarm._io.dataplane.mesh.tunnel import StreamRequest, TunnelStream

TASK_WAIT_S = 10.0
"""How long a client waits for a task: a task that has just started may not listen yet."""

P = TypeVar("P", bound=Proxy)


class TaskSearch(ABC, Generic[P]):
    """The search of one client. The balancer counts a connection to ``target`` while it is set."""

    __slots__ = ("deadline", "proxy", "target", "tried")

    def __init__(self, proxy: P) -> None:
        self.proxy: P = proxy
        self.deadline: float = proxy.loop.now + TASK_WAIT_S
        self.tried: set[str] = set()
        self.target: Target | None = None

    def begin(self) -> None:
        """Try the next task; after all of them, pause and start over."""
        proxy = self.proxy
        target = self.target = proxy.balancer.choose(self.tried, proxy.loop.now)
        if target is not None:
            request = StreamRequest(target.task_id, target.port, proxy.port.protocol)
            if proxy.callbacks.is_here(target):
                self._connect_locally(request)
            else:
                proxy.callbacks.ask(target, request, self._on_answered)
        elif self._may_wait():
            self.tried.clear()
            proxy.loop.call_later(RETRY_S, self.begin)
        else:
            self.give_up()

    @abstractmethod
    def give_up(self) -> None:
        """Drop the client, since no task accepts it."""

    @abstractmethod
    def _connect_locally(self, request: StreamRequest) -> None:
        """Connect the client to a task of this node, or call ``_on_refused``."""

    @abstractmethod
    def _join(self, task: TunnelStream) -> None:
        """Connect the client to a task that another node has found."""

    def _may_wait(self) -> bool:
        return self.proxy.loop.now <= self.deadline and not self.proxy.is_closed

    def _on_answered(self, stream: TunnelStream | None, is_reached: bool) -> None:
        assert self.target is not None
        if stream is not None:
            self._join(stream)
            return
        if not is_reached:
            self.proxy.balancer.cool_down_node(
                self.target.node_id, self.proxy.loop.now + AVOID_UNREACHABLE_S
            )
        self._on_refused()

    def _on_refused(self) -> None:
        target, self.target = self.target, None
        assert target is not None
        self.proxy.balancer.rest(target.task_id, self.proxy.loop.now + AVOID_REFUSED_S)
        self.proxy.balancer.ended(target.task_id)
        self.tried.add(target.task_id)
        self.begin()
