"""Operations on the whole swarm: readiness, tokens, settings, what-if, explanations, checks."""

from __future__ import annotations

import hmac
import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import attrs

from pyswarm._api.sdk import core
from pyswarm._api.sdk.admin.authority import rotated_token, with_root
from pyswarm._api.sdk.admin.autolock import change_swarm, with_fresh_key
from pyswarm._api.sdk.admin.nodes import NodeHandle
from pyswarm._api.sdk.admin.status import Status
from pyswarm._api.sdk.backends.protocols import (
    Backend,
    NodeBackend,
    StoreBackend,
    require,
    require_node,
    supports,
)
from pyswarm._api.sdk.events import without_secrets
from pyswarm._api.sdk.handles import Handle
from pyswarm._api.sdk.workloads.last_lines import all_with_last_lines, with_last_lines
from pyswarm._api.sdk.workloads.service_arguments import resolve_references
from pyswarm._base.arguments import check_type
from pyswarm._base.env import Rng
from pyswarm._base.steps import Steps, compute
from pyswarm._io.clock import loop_entropy
from pyswarm.errors import InvalidArgument, OutOfSequence, shown
from pyswarm.model import Role, Service, ServiceSpec, Swarm, SwarmSpec, Task
from pyswarm.model.labels import with_user_labels
from pyswarm.model.parse import parse_bytes
from pyswarm.model.requests import UpdateSwarm
from pyswarm.model.rules.limits import MIB
from pyswarm.model.rules.validate import check_heartbeat_period
from pyswarm.model.value import INT_MAX

if TYPE_CHECKING:
    from pyswarm._core.store import Store


def own_node(backend: Backend) -> NodeHandle:
    """Return this node as last seen here: by a manager in its store, by a worker in its session."""
    return NodeHandle(backend, backend.own_node)


async def swarm_object(backend: StoreBackend) -> Swarm:
    """Return the swarm object without its secret fields."""
    swarm: Swarm = without_secrets(await backend.read(lambda store: store.swarm))
    return swarm


# -- this node


async def status(backend: StoreBackend) -> Status:
    """Return this node's current status, without waiting for a leader."""
    return await backend.status()


async def wait_ready(backend: StoreBackend, timeout: float | None) -> None:
    """Wait until there is a leader and this node is ready."""
    await backend.wait_ready(timeout)


async def leave(backend: StoreBackend, *, force: bool) -> None:
    """Leave the swarm: stop the node and delete the swarm's state from its disk."""
    await require_node(backend, "leave").leave(force=force)


async def backup(
    backend: StoreBackend, path: str | os.PathLike[str], *, stale: bool
) -> core.Backup:
    """Write a backup to ``path`` with everything that was committed before this call."""
    return await require_node(backend, "backup").backup(path, stale=stale)


# -- tokens and settings


def _role(role: Role | str) -> Role:
    if isinstance(role, Role):
        return role
    for known in Role:
        if role == str(known):
            return known
    raise InvalidArgument(f"unknown role {role}", hint="worker or manager")


def _token_of(swarm: Swarm, role: Role) -> str:
    return swarm.root_ca.manager_token if role is Role.MANAGER else swarm.root_ca.worker_token


async def join_token(backend: StoreBackend, role: Role | str) -> str:
    """Return the token with which a node joins as ``role``."""
    wanted = _role(role)
    return await backend.read(lambda store: _token_of(store.swarm, wanted))


def dashboard_token(backend: StoreBackend) -> str:
    """Return a token that is the same on every manager and after a restart, or "" on a node that
    lacks the swarm's state. It needs no leader, because the dashboard must open without one."""
    if not backend.store.has_swarm:
        return ""
    secret = backend.store.swarm.root_ca.manager_token.encode()
    return hmac.new(secret, b"pyswarm dashboard", "sha256").hexdigest()[:32]


async def rotate_join_token(backend: StoreBackend, role: Role | str) -> str:
    """Replace the join token for ``role``; the old one becomes invalid."""
    wanted = _role(role)
    new_token = rotated_token(await join_token(backend, wanted))

    def make_request(swarm: Swarm) -> UpdateSwarm:
        if wanted is Role.MANAGER:
            return UpdateSwarm(swarm.version, swarm.spec, rotate_manager_token=new_token)
        return UpdateSwarm(swarm.version, swarm.spec, rotate_worker_token=new_token)

    # Docker's managers generate their own token.
    return _token_of(await change_swarm(backend, make_request), wanted)


RAFT_SETTINGS = ("snapshot_interval", "keep_old_snapshots", "log_entries_for_slow_followers")
"""The keywords of ``update`` that are fields of ``RaftSettings``."""


async def update(backend: StoreBackend, settings: Mapping[str, Any]) -> Swarm:
    """Change settings of the swarm. Returns the new swarm object, without its keys."""
    settings, quota = dict(settings), 0
    if "state_quota" in settings:
        require(backend, "state_quota")
        quota = _parse_quota(settings.pop("state_quota"))
    _with_settings(SwarmSpec(), settings)  # validates the settings before anything is read

    def make_request(swarm: Swarm) -> UpdateSwarm:
        spec = _with_settings(swarm.spec, settings)
        return with_fresh_key(UpdateSwarm(swarm.version, spec, state_quota=quota), swarm)

    written = await change_swarm(backend, make_request)
    if "autolock" in settings:
        await backend.loop.run(backend.wait_unlock_key_in_use, written)
    redacted: Swarm = without_secrets(written)
    return redacted


async def reschedule(backend: StoreBackend) -> None:
    """Have the leader's scheduler try every waiting task again."""
    require(backend, "reschedule")
    await change_swarm(
        backend, lambda swarm: UpdateSwarm(swarm.version, swarm.spec, reschedule=True)
    )


def _parse_quota(size: int | str) -> int:
    if not MIB <= (quota := parse_bytes(size)) <= INT_MAX:
        raise InvalidArgument(
            f"state_quota must be from 1 MiB to {INT_MAX} bytes, not {shown(size)}",
            hint='a number without a unit is in bytes; write it like "1GiB"',
        )
    return quota


def _with_settings(spec: SwarmSpec, settings: Mapping[str, Any]) -> SwarmSpec:
    fields = dict(settings)
    if "labels" in fields:
        fields["labels"] = with_user_labels(spec.labels, fields["labels"])
    raft = {name: fields.pop(name) for name in RAFT_SETTINGS if name in fields}
    if raft:
        fields["raft"] = attrs.evolve(spec.raft, **raft)
    if "node_cert_expiry" in fields:
        expiry = fields.pop("node_cert_expiry")
        fields["ca"] = attrs.evolve(spec.ca, node_cert_expiry=expiry)
    spec = attrs.evolve(spec, **fields)
    if "heartbeat_period" in fields:
        check_heartbeat_period(spec.heartbeat_period)
    return spec


async def remove_plugin(backend: StoreBackend, name: str) -> None:
    """Remove a plug-in's name from the swarm."""
    require(backend, "plugins")
    # Validate the name here, because the request would treat an empty name as "remove nothing".
    await backend.read(lambda store: core.without_plugin(store, name))
    await change_swarm(
        backend, lambda swarm: UpdateSwarm(swarm.version, swarm.spec, remove_plugin=name)
    )


# -- queries


async def plan(
    backend: StoreBackend,
    changes: core.Hypothesis | Sequence[core.Hypothesis] | core.requests.Together,
) -> core.WhatIf:
    """Return what ``changes`` would do. The decisions are made on a copy of the state."""
    rng = Rng(int.from_bytes(loop_entropy(8), "big"))
    if isinstance(changes, Sequence):
        changes = [await _with_ids(backend, change) for change in changes]

    def predict(store: Store) -> Steps[core.Prediction]:
        now, make_scheduler = backend.cluster_time(), backend.make_scheduler
        return core.predict(
            store,
            changes,
            now,
            rng,
            make_scheduler,
            is_own=supports(backend, "own_store"),
            admission=backend.admission,
        )

    prediction = await backend.read_in_steps(predict)
    return await backend.run_steps(prediction.settled_result())


async def _with_ids(backend: StoreBackend, change: Any) -> Any:
    """Look up the objects that a hypothesis's spec names, as ``services.create`` would."""
    if not isinstance(getattr(change, "spec", None), ServiceSpec):
        return change
    return attrs.evolve(change, spec=await resolve_references(backend, change.spec))


async def explain(
    backend: StoreBackend, what: Handle[Any] | Task | Service | str
) -> core.Explanation | tuple[core.Explanation, ...]:
    """Explain the placement of a task, or of each task of a service."""
    id: Any = getattr(what, "id", what)
    check_type("what", id, str, "a task, a service, or the name or id of one")
    make_scheduler, now = backend.make_scheduler, backend.cluster_time()

    def read_explanation(store: Store) -> Steps[core.Explanation | tuple[core.Explanation, ...]]:
        if (task := store.task(id) or core.lookup.task_named(store, id)) is not None:
            return core.explain_task(store, task, make_scheduler, now)
        return core.explain_service(
            store, core.lookup.find(store, "service", id), make_scheduler, now
        )

    result = await backend.read_in_steps(read_explanation)
    if isinstance(result, core.Explanation):
        return await with_last_lines(backend, result)
    return await all_with_last_lines(backend, result)


async def check(backend: StoreBackend) -> list[Any]:
    """Return the violated invariants of the whole state; none if all is well."""
    return await backend.read_in_steps(
        lambda store: compute(core.workload_size(store), core.check_view, store)
    )


async def replace_settings(
    backend: NodeBackend,
    version: int,
    spec: SwarmSpec,
    *,
    rotate_worker_token: bool = False,
    rotate_manager_token: bool = False,
    rotate_unlock_key: bool = False,
) -> Swarm:
    """Replace all settings, as Docker's API does: the caller passes the version that it read, the
    changed spec, and what to rotate. A root certificate in the spec begins a root rotation, and so
    does a changed ``force_rotate`` counter. Returns the changed swarm object.

    Raises ``OutOfSequence`` if ``version`` is not the swarm's current version, and
    ``InvalidArgument``.
    """
    current = await backend.read(lambda store: store.swarm)
    if version != current.version:
        raise OutOfSequence(f"the swarm is at version {current.version}, not {version}")
    request = with_fresh_key(UpdateSwarm(version, spec), current)
    request = await with_root(backend, request, current)
    root = current.root_ca
    if rotate_worker_token:
        request = attrs.evolve(request, rotate_worker_token=rotated_token(root.worker_token))
    if rotate_manager_token:
        request = attrs.evolve(request, rotate_manager_token=rotated_token(root.manager_token))
    if rotate_unlock_key and spec.autolock:
        request = attrs.evolve(request, rotate_unlock_key=core.UnlockKey.generate().key)
    written: Swarm = await backend.request(request)
    if written.unlock_key != current.unlock_key:
        await backend.wait_unlock_key_in_use(written)
    return written
