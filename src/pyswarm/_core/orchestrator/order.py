"""All reconcilers, in the order in which each round of a turn calls them.

Rounds repeat until no reconciler writes anything, so the order mostly decides how many rounds a
turn takes. One rule depends on it: an update must count a failed task before that task is
restarted, and before the reaper may delete it.
"""

from typing import Protocol

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.certificates import Certificates
from pyswarm._core.orchestrator.code import UnusedCode
from pyswarm._core.orchestrator.enforce import Enforcer
from pyswarm._core.orchestrator.failed_starts import FailedStarts
from pyswarm._core.orchestrator.global_ import GlobalServices
from pyswarm._core.orchestrator.job_expiry import JobExpiry
from pyswarm._core.orchestrator.jobs import Jobs
from pyswarm._core.orchestrator.key_manager import KeyManager
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.local_volumes import LocalVolumes
from pyswarm._core.orchestrator.moves import Moves
from pyswarm._core.orchestrator.orphan import Orphans
from pyswarm._core.orchestrator.owners import OwnedObjects
from pyswarm._core.orchestrator.place import Placer
from pyswarm._core.orchestrator.reaper import Reaper
from pyswarm._core.orchestrator.replicated import Replicated
from pyswarm._core.orchestrator.restart import Restarts
from pyswarm._core.orchestrator.retired import RetiredVersions
from pyswarm._core.orchestrator.time_limits import TimeLimits
from pyswarm._core.orchestrator.update import AdmitRollback, Updates
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm.scheduler.policy import MakeScheduler


class Reconciler(Protocol):
    """Brings the store in line with what users want. ``now`` is cluster time.

    If it has an attribute ``watches``, a frozen set of kinds, it runs after changes of those kinds
    only. If it has a static method ``must_see(obj)``, the objects for which that method returns
    true are not hidden when they are set aside.
    """

    def __init__(self, view: Reader, now: float) -> None:
        """Rebuild the fields, which are only a cache, from the store. The new reconciler must make
        the same decisions as a reconciler that has been running all along."""

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Write what follows from the changes, and from deadlines up to ``now``."""

    def wake_at(self) -> float | None:
        """Return the time of the next deadline; 0.0 if work did not fit into the last turn."""


RECONCILERS: tuple[type[Reconciler], ...] = (
    FailedStarts,
    LocalVolumes,
    Replicated,
    GlobalServices,
    Jobs,
    TimeLimits,
    Updates,
    Restarts,
    Moves,
    Enforcer,
    Allocator,
    Placer,
    JobExpiry,
    Reaper,
    Orphans,
    RetiredVersions,
    OwnedObjects,
    UnusedCode,
    Certificates,
    KeyManager,
)


def rebuild(
    cls: type[Reconciler],
    view: Reader,
    now: float,
    make_scheduler: MakeScheduler,
    admit_rollback: AdmitRollback,
    *,
    in_steps: bool = False,
) -> Reconciler:
    """Rebuild a reconciler from the store, with the application's plug-ins if it uses any."""
    if issubclass(cls, Updates):
        return cls(view, now, admit_rollback)
    if issubclass(cls, Placer):
        return cls(view, now, make_scheduler, in_steps=in_steps)
    options = {"in_steps": in_steps} if issubclass(cls, LoadsInSteps) else {}
    return cls(view, now, **options)
