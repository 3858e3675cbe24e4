"""Shortcuts by which a backup would get two writers, or lose writes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

import attrs

from campaigns.planted.table import Ended, Histories, Patch, Report, planted
from pyswarm._core.backups import founding
from pyswarm._core.backups.requests import Create
from pyswarm._core.backups.writer import Writer
from simulator.steps import Steps, pause
from simulator.world import SimulatedHost
from support.backup_simulation import BackupSimulation
from support.faulty_object_store import StoreFaults

Group = list[SimulatedHost]


def lose_the_store(history: BackupSimulation, group: Group) -> Steps:
    """Keep a running swarm from its backup until the other group has taken over."""
    names = {host.name for host in group}
    history.store.cut_off |= names
    yield from pause(history.world, 2 * founding.SILENCE_S)
    history.store.cut_off -= names


def stop_cleanly(history: BackupSimulation, group: Group) -> Steps:
    return BackupSimulation._stop(history, group)


def keep_running(history: BackupSimulation, group: Group) -> Steps:
    yield


def backups(
    fault: Callable[[BackupSimulation, Group], Steps],
    *,
    seconds: float = 80.0,
    **store_faults: float,
) -> Histories:
    """Return histories in which the groups suffer only ``fault``, and each swarm starts with a wall
    clock that is behind its predecessor's."""

    def play(seed: int, patch: Patch, report: Report) -> None:
        history = BackupSimulation(seed)
        history.store.faults = StoreFaults(**store_faults)
        for usual_fault in "_crash", "_lose", "_stop", "_cut_off":
            patch.setattr(history, usual_fault, partial(fault, history))
        patch.setattr(history, "_violated", lambda invariant, text: report(f"{invariant}: {text}"))
        install, skews = history.world.install, count(0.0, -1000.0)

        def install_with_an_earlier_clock(host: Any, *args: Any) -> None:
            host.clock_skew_s = next(skews)
            install(host, *args)

        patch.setattr(history.world, "install", install_with_an_earlier_clock)
        history.world.at(seconds, end)
        history.run(2 * seconds)

    def end() -> None:
        raise Ended

    return Histories(play, is_scripted=True)


@planted(backups(lose_the_store), finds="one writer: .* writes again")
def keeps_writing_after_a_takeover(patch: Patch) -> None:
    """A swarm that was replaced takes the location back."""
    patch.setattr(Writer, "_check_owner", lambda *args: iter(()))


@planted(backups(keep_running, seconds=2), finds="one writer: .* without a record of its own")
def starts_although_its_claim_lost(patch: Patch) -> None:
    """A node takes "exists already" for the result of its own retry."""

    def hopeful(codec: Any, record: Any, key: bytes) -> Any:
        yield Create(founding.layout.record_name(record.sequence), codec.encode(record, key))
        return True

    patch.setattr(founding, "create_exclusively", hopeful)


@planted(backups(keep_running, slow=0.5, delay_max_s=2.0), finds="prefix: ")
def forgets_the_entries_after_a_slow_snapshot(patch: Patch) -> None:
    """A snapshot replaces all records, also those that were written during its upload."""
    with_snapshot = Writer._with_snapshot
    patch.setattr(
        Writer, "_with_snapshot", lambda *args: attrs.evolve(with_snapshot(*args), segments=())
    )


@planted(backups(stop_cleanly, slow=1.0, delay_max_s=2.0), finds="prefix: a clean stop has lost")
def stops_without_a_flush(patch: Patch) -> None:
    """The writes since the last upload are lost although the replicas stop cleanly."""
    patch.setattr(Writer, "flush", lambda self: (request for request in ()))


@planted(backups(lose_the_store, seconds=200), finds="tokens: ")
def trusts_the_new_hosts_clock_for_tokens(patch: Patch) -> None:
    """A restored swarm continues with the tokens of the last upload."""
    patch.setattr(founding, "TOKEN_MARGIN_S", 0.0)
    patch.setattr("pyswarm._core.backups.tokens.TOKEN_MARGIN_S", 0.0)
