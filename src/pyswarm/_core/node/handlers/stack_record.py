"""The record of a stack's last deployment: the steps that undo it.

Each stack has one record, stored as a resource that clients do not list. The payloads of secrets
and configs stay encrypted in the record. The next deployment replaces the record, and it is deleted
with the last service of the stack.
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.store import Reader, Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.model import Resource, ResourceSpec, replace
from pyswarm.model.custom_objects.kinds import STACK_RECORD
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.requests import Step, Together
from pyswarm.model.wire import packed, unpacked

KIND = STACK_RECORD  # the resource kind of these records


@attrs.frozen
class UndoPlan:
    """The ``steps`` that undo a deployment, from a record with this ``version`` and ``id``."""

    version: int
    steps: tuple[Step, ...]
    id: str = ""


def undo_plan(view: Reader, stack: str) -> UndoPlan | None:
    """Return the record of the stack's last deployment; None if there is none."""
    record: Resource | None = view.by_name("resource", f"{KIND}.{stack}")
    if record is None:
        return None
    return UndoPlan(record.version, unpacked(Together, record.spec.payload).steps, record.id)


def save_undo_plan(tx: Transaction, stack: str, steps: tuple[Step, ...], rng: Rng) -> None:
    """Replace a stack's record; if ``steps`` is empty, delete the record."""
    name = f"{KIND}.{stack}"
    record: Resource | None = tx.by_name("resource", name)
    because = Reason("remember-stack", (stack,))
    if not steps:
        if record is not None:
            tx.delete("resource", record.id, because)
        return
    spec = ResourceSpec(name, KIND, packed(Together(steps)), {NAMESPACE: stack})
    if record is None:
        tx.create(Resource(free_id(tx, "resource", rng), spec), because)
    else:
        tx.update(replace(record, spec=spec), because)


def delete_unused_undo_plan(tx: Transaction, stack: str, rng: Rng) -> None:
    """Delete the record of a stack that has no service any more."""
    if tx.by_name("resource", f"{KIND}.{stack}") is None:
        return
    if not any(service.spec.labels.get(NAMESPACE) == stack for service in tx.services()):
        save_undo_plan(tx, stack, (), rng)
