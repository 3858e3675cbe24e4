"""All reconcilers, in the order in which each round of a turn calls them.

Rounds repeat until no reconciler writes anything, so the order mostly decides how many rounds a
turn takes. One rule depends on it: an update must count a failed task before that task is
restarted, and before the reaper may delete it.
"""

from __future__ import annotations

from typing import Protocol, Self

from pyswarm._base.machine import Reconciler
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.certificates import Certificates
from pyswarm._core.orchestrator.code import UnusedCode
from pyswarm._core.orchestrator.enforce import Enforcer
from pyswarm._core.orchestrator.global_ import GlobalServices
from pyswarm._core.orchestrator.jobs import Jobs
from pyswarm._core.orchestrator.key_manager import KeyManager
from pyswarm._core.orchestrator.moves import Moves
from pyswarm._core.orchestrator.orphan import Orphans
from pyswarm._core.orchestrator.owners import OwnedObjects
from pyswarm._core.orchestrator.place import Placer
from pyswarm._core.orchestrator.reaper import Reaper
from pyswarm._core.orchestrator.replicated import Replicated
from pyswarm._core.orchestrator.restart import Restarts
from pyswarm._core.orchestrator.update import AdmitRollback, Updates
from pyswarm._core.store import Change, Reader, Transaction
from pyswarm.scheduler.policy import MakeScheduler


class StoreReconciler(Reconciler[Transaction, Change], Protocol):
    """A reconciler that reads and writes the store."""

    @classmethod
    def rebuild(cls, view: Reader, now: float) -> Self:
        """Create a reconciler from the store. It must make the same decisions as a reconciler that
        has been running all along."""
        ...


RECONCILERS: tuple[type[StoreReconciler], ...] = (
    Replicated,
    GlobalServices,
    Jobs,
    Updates,
    Restarts,
    Moves,
    Enforcer,
    Allocator,
    Placer,
    Reaper,
    Orphans,
    OwnedObjects,
    UnusedCode,
    Certificates,
    KeyManager,
)


def rebuild(
    cls: type[StoreReconciler],
    view: Reader,
    now: float,
    make_scheduler: MakeScheduler,
    admit_rollback: AdmitRollback,
) -> StoreReconciler:
    """Rebuild a reconciler from the store, with the application's plug-ins if it uses any."""
    if issubclass(cls, Updates):
        return cls.rebuild(view, now, admit_rollback)
    if issubclass(cls, Placer):
        return cls.rebuild(view, now, make_scheduler)
    return cls.rebuild(view, now)
