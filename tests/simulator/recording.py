"""Records a node's inputs with their times and effects, and replays them.

A node is a deterministic machine, so its configuration and its inputs reproduce the same effects,
in a debugger too, as often as needed. Secrets in recordings are sealed, as they are in the inputs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import attrs

from pyswarm._base.machine import Effect
from pyswarm._core.node import NodeConfig, NodeMachine


@attrs.define
class Recording:
    """One run of one node, from its start to its end."""

    config: NodeConfig
    started_at: float
    inputs: list[tuple[float, Any]] = attrs.field(factory=list)
    effects: list[tuple[Effect, ...]] = attrs.field(factory=list)

    def add(self, now: float, input: Any, effects: Sequence[Effect]) -> None:
        """Record one more step."""
        self.inputs.append((now, input))
        self.effects.append(tuple(effects))


@attrs.frozen
class ReplayDifference:
    """A step whose effects differ in the replay."""

    step: int
    recorded: tuple[Effect, ...]
    replayed: tuple[Effect, ...]


def replay(recording: Recording) -> Iterator[ReplayDifference]:
    """Run a recording again; yield every step whose effects differ from the recorded effects.

    Effects are compared by value, and the exceptions in them by their text.
    """
    machine = NodeMachine(recording.config, recording.started_at)
    for step, (now, input) in enumerate(recording.inputs):
        replayed = tuple(machine.step(now, input))
        recorded = recording.effects[step]
        if replayed != recorded and repr(replayed) != repr(recorded):
            yield ReplayDifference(step, recorded, replayed)
