"""Operations on the swarm as a whole: readiness, tokens, settings, what-if, explanations,
checks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import attrs
import trio

from pyswarm.ca import JoinToken
from pyswarm.env import Rng
from pyswarm.errors import DeadlineExceeded, InvalidArgument, OutOfSequence, SwarmError, Unavailable
from pyswarm.ioutil.clock import SystemClock, loop_entropy
from pyswarm.model import NodeState, Role, Service, Swarm, SwarmSpec, Task
from pyswarm.model.requests import UpdateSwarm
from pyswarm.node.explain import explain_service, explain_task
from pyswarm.node.lookup import find
from pyswarm.node.plugins import without_plugin
from pyswarm.node.whatif import Hypothesis, Prediction, WhatIf
from pyswarm.runtime.node import RunningNode
from pyswarm.scheduler.explain import Explanation
from pyswarm.sdk.authority import check_external, with_root
from pyswarm.sdk.autolock import change_swarm, with_fresh_key, wrapped_here
from pyswarm.sdk.events import blanked
from pyswarm.sdk.handles import Handle, retry_on_conflict
from pyswarm.sdk.last_lines import all_with_last_lines, with_last_lines
from pyswarm.sdk.member import Member, with_timeout
from pyswarm.sdk.nodes import NodeHandle
from pyswarm.secretstore import UnlockKey
from pyswarm.store import Reader, Store

PAUSE_S = 0.01  # the polling interval for what no commit announces: a session, a vote


def own_node(member: Member) -> NodeHandle:
    """Return this node as last seen here: by a manager in its store, by a worker in its session."""
    return NodeHandle(member, member.own_node)


async def swarm_object(member: Member) -> Swarm:
    """Return the swarm object without its secret fields."""
    found: Swarm = blanked(await member.read(lambda store: store.swarm))
    return found


# -- readiness


async def wait_ready(member: Member, timeout: float | None) -> None:
    """Wait until this node has a session and, as a manager, the leader reports it as ready."""

    def late() -> SwarmError:
        reason = member.node.machine.agent.reason or "there is no leader"
        return DeadlineExceeded(f"the node is not ready within {timeout:g} s: {reason}")

    async def wait() -> None:
        while not _is_ready(member.node):
            member.check_alive()
            await trio.sleep(PAUSE_S)
        while member.is_manager and not await hears_a_leader():
            member.check_alive()
            await trio.sleep(PAUSE_S)

    async def hears_a_leader() -> bool:
        try:
            await member.node.barrier()
        except (
            Unavailable,
            DeadlineExceeded,
        ):  # also where too few managers are known to be up: it may change
            return False
        return True

    await member.loop.run(with_timeout, wait, timeout, late)


def _is_ready(node: RunningNode) -> bool:
    machine = node.machine
    if not machine.agent.session_id:
        return False
    if machine.manager is None:
        return True
    own = machine.store.node(machine.node_id)
    return own is not None and own.state is NodeState.READY


async def wait_joined(member: Member, role: Role, timeout: float) -> None:
    """Wait until a joined node has a session and, as a manager, a vote."""

    async def wait() -> None:
        while not (_is_ready(member.node) and (role is Role.WORKER or _votes(member.node))):
            member.check_alive()
            await trio.sleep(PAUSE_S)

    def late() -> SwarmError:
        return DeadlineExceeded(f"the node did not become a {role} within {timeout:g} s")

    await member.loop.run(with_timeout, wait, timeout, late)


def _votes(node: RunningNode) -> bool:
    manager = node.machine.manager
    if manager is None:
        return False
    replica = manager.replica
    return replica.id in replica.configuration.voters


# -- tokens and settings


def _role(role: Role | str) -> Role:
    if isinstance(role, Role):
        return role
    for known in Role:
        if role == str(known):
            return known
    raise InvalidArgument(f"unknown role {role}", hint="worker or manager")


async def join_token(member: Member, role: Role | str) -> str:
    """Return the token with which a node joins as ``role``."""
    wanted = _role(role)

    def look(store: Reader) -> str:
        root = store.swarm.root_ca
        return root.manager_token if wanted is Role.MANAGER else root.worker_token

    return await member.read(look)


async def rotate_join_token(member: Member, role: Role | str) -> str:
    """Replace the join token for ``role``; the old one becomes invalid."""
    wanted = _role(role)
    token = JoinToken.parse(await join_token(member, wanted)).rotated()
    text = str(token)

    def make(swarm: Swarm) -> UpdateSwarm:
        if wanted is Role.MANAGER:
            return UpdateSwarm(swarm.version, swarm.spec, rotate_manager_token=text)
        return UpdateSwarm(swarm.version, swarm.spec, rotate_worker_token=text)

    root = (await change_swarm(member, make)).root_ca  # Docker's managers generate another one
    return root.manager_token if wanted is Role.MANAGER else root.worker_token


RAFT_SETTINGS = ("snapshot_interval", "keep_old_snapshots", "log_entries_for_slow_followers")
"""The keywords of ``update`` that are fields of ``RaftSettings``."""


async def update(member: Member, settings: Mapping[str, Any]) -> Swarm:
    """Change settings of the swarm. Returns the new swarm object, without its keys."""
    _changed(SwarmSpec(), settings)
    written = await change_swarm(
        member,
        lambda swarm: with_fresh_key(
            UpdateSwarm(swarm.version, _changed(swarm.spec, settings)), swarm
        ),
    )
    if "autolock" in settings:
        await wrapped_here(member, written)
    shown: Swarm = blanked(written)
    return shown


async def reschedule(member: Member) -> None:
    """Have the leader's scheduler try every waiting task again."""
    await change_swarm(
        member, lambda swarm: UpdateSwarm(swarm.version, swarm.spec, reschedule=True)
    )


def _changed(spec: SwarmSpec, settings: Mapping[str, Any]) -> SwarmSpec:
    fields = dict(settings)
    raft = {name: fields.pop(name) for name in RAFT_SETTINGS if name in fields}
    if raft:
        fields["raft"] = attrs.evolve(spec.raft, **raft)
    if "node_cert_expiry" in fields:
        expiry = fields.pop("node_cert_expiry")
        fields["ca"] = attrs.evolve(spec.ca, node_cert_expiry=expiry)
    return attrs.evolve(spec, **fields)


async def remove_plugin(member: Member, name: str) -> None:
    """Remove a plug-in's name from the swarm."""

    async def attempt() -> None:
        swarm = await member.read(lambda store: store.swarm)
        without_plugin(member.store, name)  # an empty name would mean "none" in the request
        await member.request(UpdateSwarm(swarm.version, swarm.spec, remove_plugin=name))

    await retry_on_conflict(attempt)


# -- questions


async def plan(member: Member, changes: Hypothesis | Sequence[Hypothesis]) -> WhatIf:
    """Return what ``changes`` would do. The decisions are made on a copy of the state."""
    rng = Rng(int.from_bytes(loop_entropy(8), "big"))

    def ask(store: Store) -> Prediction:
        now, make = SystemClock().realtime(), member.make_scheduler
        return Prediction(
            store, changes, now, rng, make, is_own=member.tells_all, admission=member.admission
        )

    prediction = await member.read(ask)
    # A long update takes many turns, during which the node must keep running.
    for _ in prediction.settling():
        await trio.lowlevel.checkpoint()
    return prediction.result()


async def explain(
    member: Member, what: Handle[Any] | Task | Service | str
) -> Explanation | tuple[Explanation, ...]:
    """Explain the placement of a task; of a service, that of each of its tasks."""
    id = what if isinstance(what, str) else what.id
    make, now = member.make_scheduler, SystemClock().realtime()

    def ask(store: Store) -> Explanation | tuple[Explanation, ...]:
        if (task := store.task(id)) is not None:
            return explain_task(store, task, make, now)
        return explain_service(store, find(store, "service", id), make, now)

    found = await member.read(ask)
    if isinstance(found, Explanation):
        return await with_last_lines(member, found)
    return await all_with_last_lines(member, found)


async def check(member: Member) -> list[Any]:
    """Return the violated invariants of the whole state; none if all is well."""
    from pyswarm.invariants.state import check_view

    return await member.read(lambda store: list(check_view(store)))


async def replace_settings(
    member: Member,
    version: int,
    spec: SwarmSpec,
    *,
    rotate_worker_token: bool = False,
    rotate_manager_token: bool = False,
    rotate_unlock_key: bool = False,
) -> Swarm:
    """Replace all settings as Docker's API does it: the caller has read a version, changes it, and
    says what to rotate. A root in the settings begins a rotation, and so does a changed counter of
    forced ones. Returns the changed swarm object.

    Raises ``OutOfSequence`` if ``version`` is not the current one, and ``InvalidArgument``.
    """
    current = await member.read(lambda store: store.swarm)
    if version != current.version:
        raise OutOfSequence(f"the swarm is at version {current.version}, not {version}")
    await check_external(member, spec.ca.signing_ca_cert, spec.ca.signing_ca_key)
    request = with_root(member, with_fresh_key(UpdateSwarm(version, spec), current), current)
    root = current.root_ca
    if rotate_worker_token:
        request = attrs.evolve(request, rotate_worker_token=_fresh(root.worker_token))
    if rotate_manager_token:
        request = attrs.evolve(request, rotate_manager_token=_fresh(root.manager_token))
    if rotate_unlock_key and spec.autolock:
        request = attrs.evolve(request, rotate_unlock_key=UnlockKey.generate().key)
    written: Swarm = await member.request(request)
    if written.unlock_key != current.unlock_key:
        await wrapped_here(member, written)
    return written


def _fresh(token: str) -> str:
    return str(JoinToken.parse(token).rotated())
