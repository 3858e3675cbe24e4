"""The engine labels in which a node reports its own faults, each under a code such as ``disk``.

The leader sets the node's ``message`` to the executor's outage if there is one, and otherwise to
the joined messages of all other faults.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pyswarm.model.objects import OUTAGE_LABEL, PROBLEM_LABEL, NodeDescription
from pyswarm.model.rules.limits import truncated

FAULT_LABEL_PREFIX = f"{PROBLEM_LABEL}."
SUBJECTS_LABEL_PREFIX = "pyswarm.subjects."
OUTAGE_CODE = "executor"
REJOINING = "rejoining"  # accompanies "stopped" on a replica that replaces its node by itself
BACKUP_DIFFERS = "backup-differs"  # only a warning, because a rolling change causes it
CERTIFICATE = "certificate"
CERTIFICATE_EXPIRING = "certificate-expiring"  # becomes "certificate" when little time is left
ROTATION_STUCK = "rotation-stuck"
FORWARDING_BLOCKED = "forwarding-blocked"  # becomes "host" when a task has tried to connect
DISK_FILLING, DISK_FULL = "disk-filling", "disk-full"
OUTPUT_DROPPED = "output-lost"
PULL_STALLED = "pull-stalled"
CLONED = "node-cloned"  # also the code with which the leader refuses the clone a session
CLONE_RETRY_S = 30.0  # a clone asks rarely, so that it seldom takes the session after an election
CLONE_ADVICE = "stop the copy, delete its state directory, and let it join as a new node"
NODE_BEHIND = "node-behind"
NODE_SICK = "node-sick"
TASK_STUCK = "task-stuck"
EXECUTOR_PLUGIN = "the executor"  # its name in the messages with the code "plugin"
LINK = "link"
PORT = "port"
SUBNET_OVERLAP = "subnet-overlap"

BACKUP_LABEL = "pyswarm.backup"
"""Marks a node that has a backup location, so that a manager without one can report that."""

LABEL_CHARACTERS_MAX = 500  # enough for several faults; every change is written to the log


def fault_labels(faults: Mapping[str, str]) -> dict[str, str]:
    """Return the labels for these messages, which are given by their codes."""
    problems = {code: text for code, text in faults.items() if code != OUTAGE_CODE}
    labels = {
        OUTAGE_LABEL: faults.get(OUTAGE_CODE, ""),
        PROBLEM_LABEL: "; ".join(sorted(problems.values())),
        **{FAULT_LABEL_PREFIX + code: text for code, text in problems.items()},
    }
    return {name: truncated(text, LABEL_CHARACTERS_MAX) for name, text in labels.items() if text}


def reported_faults(description: NodeDescription | None) -> dict[str, str]:
    """Return the messages in a node's labels, by their codes."""
    labels = description.engine_labels if description is not None else {}
    return {
        OUTAGE_CODE if name == OUTAGE_LABEL else name.removeprefix(FAULT_LABEL_PREFIX): text
        for name, text in labels.items()
        if name == OUTAGE_LABEL or name.startswith(FAULT_LABEL_PREFIX)
    }


def subject_labels(subjects: Mapping[str, Sequence[str]]) -> dict[str, str]:
    """Return the labels that name the plug-ins or tasks which the faults of each code concern."""
    return {
        SUBJECTS_LABEL_PREFIX + code: truncated(",".join(sorted(names)), LABEL_CHARACTERS_MAX)
        for code, names in subjects.items()
        if names
    }


def fault_subjects(description: NodeDescription, code: str) -> list[str]:
    """Return the names of the failing plug-ins or stuck tasks that a node reports under a code."""
    names = description.engine_labels.get(SUBJECTS_LABEL_PREFIX + code)
    return names.split(",") if names else []
