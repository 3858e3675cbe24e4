"""Enumerates small histories in which old disks or former voters return, or a start is interrupted.

The histories are *unfair*: pyswarm does not promise to survive them with one history. These weaker
invariants always hold:

- No node fails an assertion.
- **Writes are kept.** An acknowledged write remains on a disk, live or set aside, unless the
  scenario itself has destroyed every disk that had it.
- **Forks are reported.** Two histories that can reach each other are reported, or one yields.
- **The backup descends.** It is never continued by a state that lacks what it had.
- **Starts complete.** If no application has entered its block, the replicas start by themselves.
- **Witnesses are heard.** The only voter's copy acknowledges no write while its peers answer.
- **Recoveries hold.** Former voters that reach a recovered swarm join it, and it accepts writes.
- **Replacements hold.** Disks from before a restore or a recovery never evict a later replica.

Two exceptions are unavoidable, and the scenarios leave them out. A replica that never learned of a
write's commit cannot tell it from an entry that Raft may overwrite. And a swarm that an operator
has recovered or restored takes over its backup.

``PYTHONPATH=tests python -m campaigns.unfair_histories [--seeds 3] [--first SEED] [--sample N]``
runs them.
"""

from __future__ import annotations

import argparse
import random
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import combinations, count, product
from typing import NamedTuple

from pyswarm._base.env import Rng
from pyswarm._core.backups.founding import HEARTBEAT_S, SILENCE_S
from pyswarm._core.node import Observed
from pyswarm._core.node.leadership import is_superseded
from pyswarm._core.node.snapshots import replay_log
from pyswarm._core.replicas.startup import SOLE_VOTER_WAIT_S
from pyswarm.model import ConfigSpec, Sealed
from pyswarm.model.requests import CreateConfig
from pyswarm.model.settings.replicas import ReplicaPolicy
from simulator import World
from simulator.replica_backup import ReplicaBackup
from simulator.replica_set import ReplicaSet, is_ready
from simulator.simulation import infrequent_gc
from support.faulty_object_store import FaultyObjectStore, StoreFaults

REMOVE_AFTER_S = 2.0
ALONE_S = SOLE_VOTER_WAIT_S + 3.0  # how long the copies are on their own
SETTLE_S = 12.0


class OldDisks(NamedTuple):
    """Disks are copied, the swarm goes on, and the copies return."""

    size: tuple[int, int, int]  # `managers`, and the replicas before and after the copy
    elastic: bool
    expect: str
    change: str  # what happens to the copied replicas meanwhile
    copies: int
    peers: str  # the state of the other replicas when the copies return
    store: str


class InterruptedStart(NamedTuple):
    """The replica that founds or restores the swarm fails before the swarm has formed."""

    size: tuple[int, int]  # `managers`, and the replicas
    expect: str
    store: str
    moment: str
    fault: str


class Recovery(NamedTuple):
    """One of three voters is made the only one, while the others run or before they return."""

    way: str
    former_voters: str
    store: str


class Replacement(NamedTuple):
    """A swarm of three is replaced, and then some of the new disks are exchanged for old ones."""

    way: str
    copies: int
    store: str  # whether the old disks reach the backup


Scenario = OldDisks | InterruptedStart | Recovery | Replacement


def scenarios() -> Iterator[Scenario]:
    sizes = (1, 1, 2), (1, 2, 2), (1, 2, 3), (3, 1, 3), (3, 3, 3), (3, 3, 4)
    changes = "none", "restart", "handover", "removed", "replaced"
    for values in product(
        *(sizes, (True, False), ("0", "1", "default"), changes, (1, 2)),
        *(("up", "down", "cut off", "unlisted"), ("none", "up", "cut off")),
    ):
        old = OldDisks(*values)
        managers, before, _ = old.size
        can_form = old.expect != "default" or 1 < managers <= before
        if can_form and old.copies <= before and (old.elastic or old.change != "removed"):
            yield old
    moments = "started", "one has a node", "one has the log", "one votes"
    for values in product(
        ((3, 3), (3, 4)), ("0", "default"), ("none", "up"), moments, ("crash", "lost disk")
    ):
        if (start := InterruptedStart(*values)).expect != "0" or start.store != "none":
            yield start
    for values in product(("recover", "force_new_cluster"), ("down", "cut off"), ("none", "up")):
        yield Recovery(*values)
    ways = "restore", "recover", "force_new_cluster", "second attempt"
    for values in product(ways, (1, 2), ("up", "cut off")):
        yield Replacement(*values)


def covering(all_scenarios: Sequence[Scenario]) -> list[Scenario]:
    """Return a few scenarios that have every pair of values which any scenario has."""
    chosen, seen = [], set()
    shuffled = random.Random(0).sample(all_scenarios, len(all_scenarios))
    pairs = [{*combinations(zip(one._fields, one, strict=True), 2)} for one in shuffled]
    for wanted in range(max(map(len, pairs)), 0, -1):
        for scenario, its_pairs in zip(shuffled, pairs, strict=True):
            if len(its_pairs - seen) >= wanted:
                chosen.append(scenario)
                seen |= its_pairs
    return chosen


class Run:
    """One scenario with one seed."""

    def __init__(self, seed: int, policy: ReplicaPolicy, has_backup: bool) -> None:
        self.world = world = World(seed)
        world.log_entries = 20 * (seed % 2)  # with and without snapshots
        self.replicas = ReplicaSet(world, Rng(seed), policy, 0.0)
        self.backup = self.replicas.backup = ReplicaBackup(world, Rng(seed)) if has_backup else None
        if has_backup:
            self.backup.store = FaultyObjectStore(world, StoreFaults(), Rng(seed).child("store"))
        self.acknowledged: set[str] = set()
        self.violations: list[str] = []
        self._numbers = count()
        world.observers.append(self._observe)

    def _observe(self, now, host, effect) -> None:
        if type(effect) is Observed and effect.event in ("turn.failed", "request.failed"):
            self.violations.append(f"no assertion fails: {effect.fields['error']}")

    @property
    def hosts(self):
        return list(self.world.hosts.values())

    def expect(self, number: int) -> None:
        old = self.replicas.policy
        self.replicas.policy = ReplicaPolicy(
            old.managers, number, old.is_elastic, remove_after_s=old.remove_after_s
        )

    def have_begun(self, hosts) -> bool:
        processes = map(self.replicas.process_of, hosts)
        return all(map(is_ready, hosts)) and all(one and one.has_begun for one in processes)

    def wait(self, condition, seconds: float) -> bool:
        end = self.world.now + seconds
        while not condition() and self.world.now < end:
            self.world.run(0.1)
        return condition()

    def add(self, number: int):
        added = [self.replicas.add() for _ in range(number)]
        assert self.wait(partial(self.have_begun, added), 20), "the set-up has failed"
        self.world.run(0.5)
        return added

    def write(self, hosts, tag: str, times: int, every_s: float) -> None:
        """Write through each of these replicas whose application runs."""

        def note(name: str, value: object, error: object) -> None:
            if error is None:
                self.acknowledged.add(name)

        for _ in range(times):
            for host in hosts:
                if self.have_begun([host]):
                    name = f"{tag}-{next(self._numbers)}"
                    body = CreateConfig(ConfigSpec(name), Sealed(1, b"n", b"d", 1, b"x"))
                    self.world.request(host, body, partial(note, name))
            self.world.run(every_s)

    def disks(self) -> list[set[str]]:
        disks = [disk for host in self.hosts for disk in (host.disk, *host.set_aside)]
        return [names(replay_log(disk.log(1))) for disk in disks if disk.last_index]

    def on_disks(self) -> set[str]:
        return set().union(*self.disks())

    def backed_up(self) -> set[str]:
        return names(self.backup.newest_state()) if self.backup is not None else set()

    def check_forks(self) -> None:
        running = [host for host in self.hosts if host.is_up and host.machine.manager]
        states = [names(host.machine.store) for host in running]
        has_fork = any(one - other and other - one for one, other in combinations(states, 2))
        has_fork |= sum(host.machine.is_leader for host in running) > 1
        managers = [host.machine.manager for host in running]
        has_yielded = any(is_superseded(one.store, one.replica) for one in managers)
        if has_fork and not has_yielded and not any(map(self.replicas.problem, running)):
            self.violations.append("forks are reported: two histories run in silence")


def names(store) -> set[str]:
    return {config.spec.name for config in store.all("config")} if store is not None else set()


def tags(writes: set[str]) -> str:
    return ", ".join(sorted({name.partition("-")[0] for name in writes}))


def run_old_disks(scenario: OldDisks, seed: int) -> Run:
    managers, before, after = scenario.size
    expect = managers if scenario.expect == "default" else 1
    policy = ReplicaPolicy(managers, expect, scenario.elastic, remove_after_s=REMOVE_AFTER_S)
    run = Run(seed, policy, scenario.store != "none")
    world, replicas = run.world, run.replicas
    run.add(expect)
    run.add(before - expect)
    run.expect(0 if scenario.expect == "0" else expect)
    run.write(run.hosts[:1], "base", 1, 1.0)
    copied = run.hosts[: scenario.copies]
    copies = [host.disk.copy() for host in copied]
    was_sole_voter = len(copied[0].machine.manager.replica.configuration.voters) == 1
    run.add(after - before)
    others = run.hosts[scenario.copies :]
    for host in copied:
        change(run, host, scenario.change)
    run.write([world.leader() or copied[0]], "real", 3, 0.4)
    backed_up = run.backed_up()

    for host, copy in zip(copied, copies, strict=True):
        world.crash(host)
        host.disk.restore(copy)
    if scenario.peers == "down":
        for host in others:
            world.crash(host)
    elif scenario.peers == "cut off":
        world.network.partition([host.name for host in copied], [host.name for host in others])
    if scenario.store == "cut off":
        run.backup.store.cut_off |= {host.name for host in copied}
    run.acknowledged &= run.on_disks()
    witnessed = set(run.acknowledged)
    for host in copied:
        if scenario.peers == "unlisted":
            replicas.mislead(host, ALONE_S)
        replicas.restart(host)
    run.write(copied[:1], "copy", int(2 * ALONE_S), 0.5)

    world.network.heal()
    if run.backup is not None:
        run.backup.store.cut_off.clear()
    for host in others:
        replicas.restart(host)
    run.write(run.hosts, "late", 2, 1.0)
    world.run(SETTLE_S)
    if lost := run.acknowledged - run.on_disks():
        run.violations.append(f"writes are kept: lost {tags(lost)}")
    if lost := backed_up - run.backed_up():
        run.violations.append(f"the backup descends: lost {tags(lost)}")
    later = run.acknowledged - witnessed
    has_fork = any(disk & later and witnessed - disk for disk in run.disks())
    if has_fork and was_sole_voter and scenario.peers == "up":
        run.violations.append("witnesses are heard: the copy has acknowledged a write")
    run.check_forks()
    return run


def change(run: Run, host, what: str) -> None:
    world, node_id = run.world, host.node_id
    if what == "restart":
        world.crash(host)
        run.replicas.restart(host)
        run.wait(partial(run.have_begun, [host]), 5)
    elif what == "replaced":
        world.stop(host)
        run.wait(lambda: not host.is_up, 5)
        world.wipe(host)
        run.wait(partial(run.have_begun, [host]), 8)
    elif what != "none":
        world.stop(host)
        world.run(1.5)
    if what == "removed":
        run.wait(lambda: (one := world.leader()) and not one.machine.store.node(node_id), 10)


def run_interrupted_start(scenario: InterruptedStart, seed: int) -> Run:
    managers, size = scenario.size
    run = Run(seed, ReplicaPolicy(managers, 1, True), scenario.store != "none")
    world, replicas = run.world, run.replicas
    if run.backup is not None:
        (first,) = run.add(1)
        run.write([first], "base", 1, 1.0)
        world.stop(first)
        world.run(2.0)
        replicas.delete(first)
    run.expect(0 if scenario.expect == "0" else managers)
    hosts = [replicas.add() for _ in range(size)]
    assert world.run_until(lambda: any(host.is_up for host in hosts), 10), "the set-up has failed"
    founder = next(host for host in hosts if host.is_up)
    joiner, *slow = [host for host in hosts if host is not founder]
    world.network.partition([founder.name, joiner.name], [host.name for host in slow])
    has_come = {
        "started": lambda: True,
        "one has a node": lambda: joiner.is_up,
        "one has the log": lambda: is_ready(joiner),
        "one votes": lambda: len(founder.machine.manager.replica.configuration.voters) > 1,
    }
    world.run_until(has_come[scenario.moment], 10)
    run.write(hosts, "early", 1, 0.0)
    (world.wipe if scenario.fault == "lost disk" else world.crash)(founder)
    world.network.heal()
    replicas.restart(founder)
    if not run.wait(partial(run.have_begun, hosts), 2 * SILENCE_S + 10):
        run.violations.append("starts complete: the replicas still wait")
    elif lost := run.acknowledged - names(world.leader().machine.store):
        run.violations.append(f"writes are kept: lost {tags(lost)}")
    return run


def run_recovery(scenario: Recovery, seed: int) -> Run:
    run = Run(seed, ReplicaPolicy(3, 3, False), scenario.store != "none")
    world, replicas = run.world, run.replicas
    survivor, *former = run.add(3)
    run.write([survivor], "base", 1, 1.0)
    world.network.partition([survivor.name], [host.name for host in former])
    for host in former if scenario.former_voters == "down" else ():
        world.crash(host)
    world.run(3.0)
    if scenario.way == "recover":
        replicas.process_of(survivor).recover(lambda *outcome: None)
    else:
        world.force_new_cluster(survivor)
    assert run.wait(lambda: run.have_begun([survivor]), 10), "the set-up has failed"
    for host in former:
        replicas.restart(host)
    run.write(run.hosts, "apart", 4, HEARTBEAT_S / 2)

    world.network.heal()
    world.run(SETTLE_S)
    run.write(run.hosts, "late", 1, 1.0)
    if lost := run.acknowledged - run.on_disks():
        run.violations.append(f"writes are kept: lost {tags(lost)}")
    run.check_forks()
    if scenario.way == "recover":
        late = {name for name in run.acknowledged if name.startswith("late")}
        if len(late) < len(run.hosts):
            run.violations.append("recoveries hold: not every replica accepts writes")
        elif run.backup and not run.wait(lambda: late <= run.backed_up(), SILENCE_S):
            run.violations.append("recoveries hold: the backup is not continued")
    return run


def run_replacement(scenario: Replacement, seed: int) -> Run:
    run = Run(seed, ReplicaPolicy(3, 3, False), has_backup=True)
    world, replicas = run.world, run.replicas
    hosts = run.add(3)
    run.write(hosts[:1], "base", 1, 1.0)
    survivor, *others = hosts
    original = survivor.disk.copy()
    if scenario.way == "second attempt":  # the old disks are those of the first attempt
        for host in others:
            world.wipe(host)
        world.force_new_cluster(survivor)
        assert run.wait(partial(run.have_begun, hosts), SILENCE_S), "the set-up has failed"
        run.write(hosts[:1], "mistake", 1, 2.0)
    copies = [(host, host.disk.copy()) for host in others[: scenario.copies]]
    for host in hosts if scenario.way == "restore" else others:
        world.wipe(host)
    if scenario.way == "second attempt":
        world.crash(survivor)
        survivor.disk.restore(original)
        replicas.restart(survivor)
        run.acknowledged.clear()
    world.run(3.0)
    if scenario.way == "recover":
        replicas.process_of(survivor).recover(lambda *outcome: None)
    elif scenario.way != "restore":
        world.force_new_cluster(survivor)
    assert run.wait(partial(run.have_begun, hosts), 2 * SILENCE_S), "the set-up has failed"
    run.write([survivor], "new", 1, 3.0)
    assert run.wait(lambda: run.acknowledged <= run.backed_up(), 2 * SILENCE_S)
    written = set(run.acknowledged)

    for host, copy in copies:
        world.crash(host)
        host.disk.restore(copy)
        if scenario.store == "cut off":
            run.backup.store.cut_off.add(host.name)
        replicas.restart(host)
    world.run(SETTLE_S)
    if not (survivor.is_up and written <= names(survivor.machine.store)):
        run.violations.append("replacements hold: the old disks have evicted a later replica")
        return run
    for host, _ in copies:
        if host.is_up and host.machine.is_leader and not written <= names(host.machine.store):
            manager = host.machine.manager
            if not (replicas.problem(host) or is_superseded(manager.store, manager.replica)):
                run.violations.append("forks are reported: the replaced swarm runs in silence")

    for host, _ in copies:  # the remedy that the manual gives
        world.wipe(host)
    run.backup.store.cut_off.clear()
    world.run(3.0)
    replicas.process_of(survivor).recover(lambda *outcome: None)
    if not run.wait(partial(run.have_begun, hosts), SILENCE_S):
        run.violations.append("replacements hold: the swarm does not work without the old disks")
    elif lost := written - names(world.leader().machine.store):
        run.violations.append(f"writes are kept: lost {tags(lost)}")
    return run


def violations(scenario: Scenario, seed: int) -> list[str]:
    """Run one scenario, and return the invariants that it violates."""
    with infrequent_gc():
        if isinstance(scenario, OldDisks):
            return run_old_disks(scenario, seed).violations
        if isinstance(scenario, Recovery):
            return run_recovery(scenario, seed).violations
        if isinstance(scenario, Replacement):
            return run_replacement(scenario, seed).violations
        return run_interrupted_start(scenario, seed).violations


def report(scenario, seed: int) -> str:
    """Return a line about the violations of one history, or "" if it has none."""
    try:
        found = violations(scenario, seed)
    except AssertionError as error:
        found = [f"no assertion fails: {error!r}"]
    return f"{'; '.join(found)}: {scenario}, seed {seed}" if found else ""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1, help="the seeds for each scenario")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--sample", type=int, help="run only this many scenarios, drawn at random")
    options = parser.parse_args()
    chosen = list(scenarios())
    if options.sample is not None:
        chosen = random.Random(options.first).sample(chosen, options.sample)
    runs, failed = [scenario for scenario in chosen for _ in range(options.seeds)], 0
    with ProcessPoolExecutor() as pool:
        for line in filter(None, pool.map(report, runs, count(options.first), chunksize=8)):
            failed += 1
            print(line, flush=True)
    print(f"{failed} of {len(runs)} histories violate an invariant")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
