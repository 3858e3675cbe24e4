"""The application as real processes, with disks and TLS, each replica in a network namespace."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import asdict
from itertools import count, permutations
from pathlib import Path
from random import Random

import psutil

from campaigns.outages.checks import unsettled
from campaigns.outages.history import History
from campaigns.outages.replica import CONTAINERS
from support.engines import IMAGE

PORT = 2377
RECOVERY_S = 150.0  # for the swarm to form, and for each step of its recovery
TASK_LABEL = "com.docker.swarm.task.id"

DROP = ("-j", "DROP")
RESET = ("-j", "REJECT", "--reject-with", "tcp-reset")

FAULTS = (
    *("partition", "partition", "isolate-all", "one-way", "one-way-dial", "reset", "one-link"),
    *("pause", "pause", "kill", "kill", "kill-all", "restart", "wipe"),
)


def read_history(directory):
    """Return the history in a run's directory. A killed process may have left half a line."""
    texts = (path.read_text() for path in directory.glob("*.jsonl"))
    return History(json.loads(line) for text in texts for line in text.split("\n")[:-1])


def address(replica):
    return f"10.99.0.{replica + 1}"


class Replicas:
    """One replica on each of ``hosts``. ``keywords`` go to ``Cluster.form``; with ``shared``, each
    replica has two processes. With an ``engine``, the swarm also runs containers there."""

    def __init__(self, directory, hosts, settings, keywords, engine=None):
        self._directory, self._hosts, self._settings = directory, hosts, settings
        self._keywords, self._engine = keywords, engine
        self._rng = Random(settings.seed)
        self._replicas = range(len(hosts))
        per_replica = range(2 if keywords.get("shared") else 1)
        self._slots = [(replica, one) for replica in self._replicas for one in per_replica]
        self._running = {}  # by slot: the client's name and its process
        self._paused = []
        self._numbers = count()
        self._wiped_at = {}

    def run(self, seconds):
        """Inject faults for ``seconds``, and wait for the recovery."""
        try:
            self._set_phase("work")
            if self._until(lambda history: self._all_have(history, "ready")):
                self._disturb(time.monotonic() + seconds)
                self._set_phase("stop")
                if self._until(lambda history: self._all_have(history, "stopped")):
                    self._set_phase("read")
                    self._until(self._has_settled)
            strays = self._stray_containers(read_history(self._directory))
            self._record("end", clients=self._names(), stray_containers=strays)
        finally:
            self._kill(self._slots)

    def _record(self, type, **fields):
        row = {"type": type, "at": time.monotonic(), "client": "faults", **fields}
        with (self._directory / "faults.jsonl").open("a") as file:
            file.write(json.dumps(row) + "\n")

    def _set_phase(self, phase):
        (self._directory / "phase.new").write_text(phase)
        (self._directory / "phase.new").replace(self._directory / "phase")

    # -- waiting

    def _names(self):
        return sorted(name for name, _ in self._running.values())

    def _all_have(self, history, type):
        return {row.client for row in history.events(type)}.issuperset(self._names())

    def _has_settled(self, history):
        return not unsettled(history, self._names()) and not self._stray_containers(history)

    def _stray_containers(self, history):
        """Return how the engine's containers differ from the swarm's tasks, or an empty string."""
        if self._engine is None:
            return ""
        tasks = next((sorted(row.ids) for row in reversed(history.events("tasks"))), [])
        running = [one for one in self._engine.containers() if one["State"] == "running"]
        found = sorted(one["Labels"][TASK_LABEL] for one in running)
        return "" if found == tasks and len(tasks) == CONTAINERS else f"{found} run for {tasks}"

    def _until(self, condition):
        deadline = time.monotonic() + RECOVERY_S
        while time.monotonic() < deadline:
            self._start_missing()
            if condition(read_history(self._directory)):
                return True
            time.sleep(1)
        return False

    # -- processes

    def _on(self, replica, *command):
        return ["ip", "netns", "exec", self._hosts[replica], *command]

    def _start_missing(self):
        for slot in self._slots:
            if slot not in self._running or self._running[slot][1].poll() is not None:
                self._start(slot)

    def _start(self, slot):
        replica, peers = slot[0], [f"{address(one)}:{PORT}" for one in self._replicas]
        name = f"replica-{replica}.{next(self._numbers)}"
        form = {"name": f"replica-{replica}", "peers": peers, "listen_addr": peers[replica]}
        arguments = {
            "directory": str(self._directory),
            "name": name,
            "settings": asdict(self._settings),
            "form": form | self._keywords,
            "engine": self._engine and {"address": self._engine.address, "image": IMAGE},
        }
        command = self._on(
            replica, sys.executable, "-m", "campaigns.outages.replica", json.dumps(arguments)
        )
        path = [*os.environ.get("PYTHONPATH", "").split(os.pathsep), str(Path(__file__).parents[2])]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, path))}
        with (self._directory / f"{name}.log").open("w") as log:
            self._running[slot] = (
                name,
                psutil.Popen(command, stdout=log, stderr=log, env=environment),
            )

    def _with_children(self, slots):
        """Return the processes of these slots, and those in which they run their nodes."""
        found = []
        for slot in slots:
            if slot in self._running and (process := self._running[slot][1]).poll() is None:
                with suppress(psutil.NoSuchProcess):
                    found += [process, *process.children()]
        return found

    def _signal(self, processes, number):
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)

    def _kill(self, slots):
        self._signal(self._with_children(slots), signal.SIGKILL)
        for slot in slots:
            if slot in self._running:
                self._running[slot][1].wait()

    # -- faults

    def _disturb(self, end):
        rng = self._rng
        while time.monotonic() < end:
            time.sleep(rng.uniform(3, 8))
            self._inject()
            if rng.random() < 0.3:
                time.sleep(rng.uniform(0, 3))
                self._inject()
            time.sleep(rng.choice([0.5, 2, 4, 7, 9]))
            self._heal()

    def _inject(self):
        rng, kind = self._rng, self._rng.choice(FAULTS)
        minority = rng.sample(self._replicas, rng.randint(1, len(self._replicas) // 2))
        if kind == "wipe" and not self._may_wipe():
            kind = "kill"
        self._record("fault", kind=kind, replicas=minority)
        slots = [slot for slot in self._slots if slot[0] in minority]
        # One process of a shared node may be hit alone, so that the other takes over.
        some = rng.sample(slots, rng.randint(1, len(slots)))
        if kind == "pause":
            self._paused += self._with_children(some)
            self._signal(self._paused, signal.SIGSTOP)
        elif kind == "restart":
            self._signal([self._running[slot][1] for slot in some], signal.SIGTERM)
        elif kind in ("kill", "kill-all"):
            self._kill(some if kind == "kill" else self._slots)
        elif kind == "wipe":
            self._kill(slots)
            for replica in minority:
                shutil.rmtree(self._directory / f"replica-{replica}", ignore_errors=True)
                self._wiped_at[replica] = time.monotonic()
        else:
            self._cut(kind, minority)

    def _may_wipe(self):
        """Return whether all replicas that lost their disks have joined again.

        A permanently lost node would also leave its containers behind.
        """
        ready = read_history(self._directory).events("ready")
        return self._engine is None and all(
            any(row.at > at and row.client.startswith(f"replica-{replica}.") for row in ready)
            for replica, at in self._wiped_at.items()
        )

    def _cut(self, kind, minority):
        outward = [(a, b) for a in minority for b in self._replicas if b not in minority]
        inward = [(b, a) for a, b in outward]
        one_way, link = self._rng.choice([outward, inward]), self._rng.choice(outward)
        links, rule = {
            "partition": (outward + inward, DROP),
            "isolate-all": (permutations(self._replicas, 2), DROP),
            "one-way": (one_way, DROP),
            "one-way-dial": (one_way, ("--dport", str(PORT), *DROP)),
            "reset": (outward + inward, RESET),
            "one-link": ([link, link[::-1]], DROP),
        }[kind]
        for source, target in links:
            self._iptables(target, "-A", "INPUT", "-p", "tcp", "-s", address(source), *rule)

    def _iptables(self, replica, *words):
        subprocess.run(self._on(replica, "iptables", "--wait", *words), check=True)

    def _heal(self):
        for replica in self._replicas:
            self._iptables(replica, "-F", "INPUT")
        self._signal(self._paused, signal.SIGCONT)
        self._paused = []
        self._start_missing()
        self._record("healed")
