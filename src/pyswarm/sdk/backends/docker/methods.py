"""Replaces the methods of ``Cluster`` that work differently on a Docker swarm, or not at all.

All other methods are those of :class:`pyswarm.Cluster` itself, which work with any ``Member``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, NoReturn

from pyswarm import sdk
from pyswarm.errors import Unimplemented
from pyswarm.ioutil.operations import reads, writes
from pyswarm.model import Role, Swarm
from pyswarm.model.requests import UpdateSwarm
from pyswarm.sdk.autolock import change_swarm
from pyswarm.sdk.backends.docker.member import DockerMember


def _refuse(what: str, hint: str) -> NoReturn:
    raise Unimplemented(f"{what} is not supported on a Docker swarm", hint=hint)


class DockerMethods:
    """A mixin for a ``Cluster`` whose member is a manager of a Docker swarm."""

    _member: DockerMember

    @reads
    async def status(self) -> sdk.Status:
        """Return the manager's view of itself and the swarm, as the engine reports it now."""
        member = self._member
        info = await member.engine.info()
        store = await member.barrier()
        node = member.own_node
        managers = tuple(
            sdk.ManagerState(
                node_id=one.id,
                hostname=one.hostname,
                addr=one.manager.addr,
                is_leader=bool(_manager(member, one.id).get("Leader")),
                reachability=_manager(member, one.id).get("Reachability", "unknown"),
            )
            for one in store.nodes()
            if one.manager is not None
        )
        return sdk.Status(
            node_id=member.node_id,
            hostname=node.hostname,
            swarm_id=store.swarm.id,
            addr=member.addr,
            role=Role.MANAGER,
            is_leader=member.is_leader,
            leader_id=next((one.node_id for one in managers if one.is_leader), ""),
            has_session=info.get("LocalNodeState") == "active",
            reason=info.get("Error", ""),
            term=0,
            version=store.version,
            commit_index=store.version,
            managers=managers,
            nodes=_counts(store.nodes()),
            services=store.count("service"),
            tasks=_counts(store.tasks()),
            lag_s=0.0,
            log=None,
            counters={},
        )

    @reads
    async def wait_ready(self, *, timeout: float | None = None) -> None:
        """Wait until the swarm has a leader that answers. Raises ``DeadlineExceeded``."""
        await self._member.wait_until(lambda store: store.has_swarm or None, timeout=timeout)

    @reads
    async def unlock_key(self) -> str:
        """Return the key that unlocks a manager which starts again; "" while autolock is off."""
        response = await self._member.engine.ask("GET", "/swarm/unlockkey")
        key: str = (response or {}).get("UnlockKey", "")
        return key

    @writes
    async def rotate_unlock_key(self) -> str:
        """Have Docker generate a new unlock key and return it; "" while autolock is off."""

        def make(swarm: Swarm) -> UpdateSwarm:
            return UpdateSwarm(swarm.version, swarm.spec, rotate_unlock_key=b"a new one")

        await change_swarm(self._member, make)
        return await self.unlock_key()

    @reads
    async def wait_stopped(self) -> str:
        """Raise ``Unimplemented``: a stopped engine may be restarted."""
        _refuse("wait_stopped()", "wait for what you need: service.wait_converged()")

    @writes
    async def leave(self, *, force: bool = False) -> None:
        """Raise ``Unimplemented``: this process is not a node of the swarm."""
        _refuse("leave()", "on the node itself: docker swarm leave")

    @writes
    async def remove_plugin(self, name: str) -> None:
        """Raise ``Unimplemented``."""
        _refuse("remove a plug-in", "Docker's managers have no admission functions")

    @writes
    async def reschedule(self) -> None:
        """Raise ``Unimplemented``."""
        _refuse("reschedule()", "Docker's scheduler has no plug-ins, and retries by itself")

    @writes
    async def crash(self) -> None:
        """Raise ``Unimplemented``."""
        _refuse("crash()", "use LocalSwarm or the simulator to test failures")

    @writes
    async def rotate_ca(self, **_: Any) -> Any:
        """Raise ``Unimplemented``."""
        _refuse("rotate_ca()", "docker swarm ca --rotate")

    @reads
    async def ca_rotation(self) -> Any:
        """Raise ``Unimplemented``."""
        _refuse("ca_rotation()", "docker swarm ca --rotate, without --detach")

    @writes
    async def backup(self, path: Any, *, stale: bool = False) -> Any:
        """Raise ``Unimplemented``."""
        _refuse(
            "backup()",
            "stop a manager's engine and copy /var/lib/docker/swarm; pyswarm --on docker export",
        )

    def objects(self, cls: type, *, kind: str | None = None) -> Any:
        """Raise ``Unimplemented``: the Engine API has no routes for custom objects."""
        _refuse("objects()", "custom objects and controllers need a pyswarm node or daemon")

    @reads
    async def object_kinds(self) -> Any:
        """Raise ``Unimplemented``, as :meth:`objects` does."""
        _refuse("object_kinds()", "custom objects need a pyswarm node or daemon")

    def transaction(self) -> Any:
        """Raise ``Unimplemented``: the Engine API changes one object in each request."""
        _refuse("transaction()", "make the changes one by one")

    def __repr__(self) -> str:
        return f"<Cluster on Docker's swarm at {self._member.engine.address}>"


def _manager(member: DockerMember, id: str) -> Mapping[str, Any]:
    found: Mapping[str, Any] = (member.mirror.said("node", id) or {}).get("ManagerStatus") or {}
    return found


def _counts(things: Any) -> dict[str, int]:
    return Counter(str(one.state) for one in things)
