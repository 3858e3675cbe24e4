"""A node's own view of itself and its swarm, without asking any other node."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pyswarm.durations import Histogram
from pyswarm.exports import exported_by
from pyswarm.model import Role
from pyswarm.model.serializable import Serializable
from pyswarm.model.value import since
from pyswarm.raft import Role as RaftRole
from pyswarm.runtime.node import RunningNode
from pyswarm.sdk.member import Member
from pyswarm.sdk.raft_status import LogStatus, log_status


@exported_by("pyswarm")
@attrs.frozen
class ManagerState(Serializable):
    """One manager, as this node sees it."""

    node_id: str
    hostname: str
    addr: str
    is_leader: bool
    reachability: str
    """``reachable``, ``unreachable`` or ``unknown``. A follower does not know about the others, but
    a manager without a leader reports which of them still answer it."""


@exported_by("pyswarm")
@attrs.frozen(kw_only=True)
class Status(Serializable):
    """One node's view of itself and its swarm. Fields that a worker cannot know are empty."""

    node_id: str
    hostname: str
    swarm_id: str
    addr: str
    role: Role
    is_leader: bool
    leader_id: str
    """The id of the leader, "" while there is none or it is not known."""
    has_session: bool
    """Whether this node's agent has a session with the leader."""
    reason: str
    """Why this node's agent has no session."""
    term: int
    """Raft's term; grows with each election."""
    version: int
    """The last entry installed in this member's store."""
    commit_index: int
    managers: tuple[ManagerState, ...]
    nodes: Mapping[str, int]
    """Number of nodes by state (ready, down, unknown, disconnected)."""
    services: int
    tasks: Mapping[str, int]
    """Number of tasks by observed state."""
    lag_s: float
    """How late the loop woke this node recently, in seconds."""
    log: LogStatus | None
    """This manager's replica of the managers' log; None on a worker."""
    counters: Mapping[str, float]
    """What the default observer has counted; empty with a custom observer."""
    objects: Mapping[str, int] = {}
    """Number of networks, secrets and configs."""
    times: Mapping[str, Histogram] = {}
    """How long this manager's work took: ``transactions`` and ``starts`` of tasks while it led,
    ``snapshots``, ``writes`` (requests made here), and ``reads`` that had to ask the leader."""
    stale_since: float | None = attrs.field(default=None, metadata=since(3))
    """On a manager without a leader, the time up to which its copy of the state is known to have
    been current, in seconds since the epoch. None while there is a leader, and on a worker."""


async def status(member: Member) -> Status:
    """Return this node's current status, without waiting for a leader."""

    async def look() -> Status:
        return status_of(member.node)

    return await member.loop.run(look)


def status_of(node: RunningNode) -> Status:
    """Return a node's current status. Only for use in the node's loop."""
    machine = node.machine
    manager, agent = machine.manager, machine.agent
    counts: dict[str, dict[str, int]] = {"node": {}, "task": {}}
    services = version = term = commit_index = 0
    managers: tuple[ManagerState, ...] = ()
    objects: dict[str, int] = {}
    times: dict[str, Histogram] = {}
    stale_since = None
    leader_id = agent.manager.node_id if agent.session_id and agent.manager else ""
    if manager is not None:
        store = manager.store
        version, services = store.version, store.count("service")
        for kind, found in counts.items():
            for thing in store.all(kind):
                found[str(thing.state)] = found.get(str(thing.state), 0) + 1
        objects = {kind: store.count(kind) for kind in ("network", "secret", "config")}
        times = manager.times.histograms()
        raft = manager.replica.status()
        term, commit_index = raft.term, raft.commit_index
        leader_id = manager.leader.node_id if manager.leader is not None else ""
        managers = managers_of(node)
        stale_since = None if leader_id else max(manager.confirmed_at, store.stamp)
    return Status(
        node_id=machine.node_id,
        hostname=machine.config.description.hostname,
        swarm_id=machine.identity.swarm_id,
        addr=machine.config.addr,
        role=machine.identity.role,
        is_leader=machine.is_leader,
        leader_id=leader_id,
        has_session=bool(agent.session_id),
        reason="" if agent.session_id else agent.reason,
        term=term,
        version=version,
        commit_index=commit_index,
        managers=managers,
        nodes=counts["node"],
        services=services,
        tasks=counts["task"],
        lag_s=node.lag_s,
        log=log_status(node),
        counters=dict(getattr(node.observer, "values", {})),
        objects=objects,
        times=times,
        stale_since=stale_since,
    )


def managers_of(node: RunningNode) -> tuple[ManagerState, ...]:
    """Return the managers of the swarm, as this node sees them."""
    manager = node.machine.manager
    assert manager is not None
    store = manager.store
    leader_id = manager.leader.node_id if manager.leader is not None else ""
    raft = manager.replica.status()
    seen = {follower.id: follower.reachability.name.lower() for follower in raft.followers}
    if manager.replica.role is RaftRole.LEADER:
        seen[manager.replica.id] = "reachable"
    elif not leader_id:
        seen = {
            id: "reachable" if id == manager.replica.id or manager.hears(id) else "unreachable"
            for id in raft.configuration.voters
        }
    found = []
    for one in store.nodes():
        if one.manager is not None:
            state = seen.get(one.manager.member_id, "unknown")
            is_leader = one.id == leader_id
            found.append(ManagerState(one.id, one.hostname, one.manager.addr, is_leader, state))
    return tuple(found)
