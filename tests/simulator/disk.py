"""The simulated disk of one node: the log, and small records and credentials beside it.

Small records and task records are durable as soon as they are written. While the disk is full they
wait, and are written once there is space, before the log (:mod:`~pyswarm._core.sim.logdisk`).
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.agent import SavedTask
from pyswarm._core.node import NodeRecord, RecoveredLog
from pyswarm._core.node.base.record import RECORD
from pyswarm._core.sim.logdisk import DiskFaults, LogDisk
from pyswarm.ca.renewal import Renewal
from pyswarm.model import Role, Task, TaskStatus, TLSInfo
from pyswarm.model.session import Trust
from pyswarm.raft import HardState, Ready
from pyswarm.raft.storedlog import StoredLog


@attrs.frozen
class SimulatedCertificate:
    """A simulated certificate. It chains to both ``roots``, which were the swarm's current and next
    root when it was signed. Dates are seconds since the epoch."""

    roots: tuple[bytes, bytes]
    issuer: TLSInfo
    role: Role
    not_before: float
    not_after: float
    as_of: tuple[float, int]


@attrs.define
class HostCredentials:
    """A host's certificate and trusted roots, and the state of its renewer."""

    certificate: SimulatedCertificate
    trust: Trust
    renewal: Renewal
    life: int = 0
    """The host's ``life`` (its count of starts and crashes) at its last check."""
    is_asking: bool = False
    request_number: int = 0
    """The number of the open request; answers to earlier requests are ignored."""
    renewals: int = 0
    is_copy: bool = False
    """Whether these credentials come from an old copy of the disk."""

    @property
    def anchors(self) -> list[bytes]:
        """The trusted roots to which the certificate chains."""
        trusted = self.trust.root, self.trust.coming
        return [root for root in trusted if root and root in self.certificate.roots]


class SimulatedDisk(LogDisk):
    """One node's disk; it outlives the node's crashes."""

    def __init__(self, faults: DiskFaults, rng: Rng) -> None:
        super().__init__(faults, rng)
        self.credentials: HostCredentials | None = None
        """The node's certificate, if the history simulates certificates."""
        self.commit_hint: tuple[int, int, int] | None = None
        """How much of the log a replica knew to be committed a moment ago."""
        self._records: dict[str, bytes | SavedTask] = {}  # by name
        self._unsaved: dict[str, bytes | SavedTask | None] = {}

    def crash(self) -> None:
        """Simulate a power loss, which also loses the records that did not fit on the disk."""
        super().crash()
        self._unsaved.clear()

    def _store(self, ready: Ready, entries_max: int | None = None) -> None:
        if self._unsaved:
            self._write_unsaved()
        super()._store(ready, entries_max)

    def save(self, name: str, data: bytes | SavedTask | None) -> None:
        """Write or delete a small record."""
        self._unsaved[name] = data
        self._write_unsaved()

    def save_task(self, task_id: str, task: Task | None, status: TaskStatus | None) -> None:
        """Write or delete the agent's record of a task."""
        saved = None if task is None or status is None else SavedTask(task, status)
        self.save(f"tasks/{task_id}", saved)

    def _write_unsaved(self) -> None:
        """Write the records that wait for space."""
        if self.is_full:
            return
        for name, data in self._unsaved.items():
            if data is None:
                self._records.pop(name, None)
            else:
                self._records[name] = data
        self._unsaved.clear()

    def copy(self) -> SimulatedDisk:
        """Return a copy of the durable contents, like a snapshot of a volume."""
        copy = SimulatedDisk(self.faults, self._rng)
        copy.restore(self)
        return copy

    def restore(self, copy: SimulatedDisk) -> None:
        """Replace the contents with those of a copy. No node may be running on this disk."""
        self.stored: StoredLog = copy.stored.copy()
        self.commit_hint = copy.commit_hint
        self._records = dict(copy._records)
        self.credentials = copy.credentials and attrs.evolve(copy.credentials, is_copy=True)

    def wipe(self) -> None:
        """Delete everything that the node has stored."""
        self.drop_log()
        self._records.clear()
        self.credentials = self.commit_hint = None

    @property
    def refusal(self) -> str:
        """The stored reason why the log must not be used again, or ""."""
        return self.hard_state.starts.refusal

    @property
    def record(self) -> NodeRecord | None:
        """The node's record of itself; None if there is none."""
        blob = self._records.get(RECORD)
        return NodeRecord.from_bytes(blob) if isinstance(blob, bytes) else None

    @property
    def tasks(self) -> dict[str, SavedTask]:
        """The tasks that the agent has saved, by id."""
        records = self._records.values()
        return {saved.task.id: saved for saved in records if isinstance(saved, SavedTask)}

    def log(self, member_id: int) -> RecoveredLog:
        """Return the log as a restarted member reads it. As on a real disk, a member that has
        written nothing yet has its epoch from the record."""
        log = self.stored
        if log == StoredLog() and (record := self.record) is not None:
            return RecoveredLog(member_id, HardState(epoch=record.epoch))
        return RecoveredLog(member_id, log.hard_state, log.snapshot, tuple(log.entries))
