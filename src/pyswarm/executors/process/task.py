"""The process executor's state of one task."""

from __future__ import annotations

import attrs
import trio

from pyswarm._core.agent.executor import TaskContext
from pyswarm.executors.process.supervised import Launch, SupervisedTask
from pyswarm.executors.process.volume_mounts import VolumeMount
from pyswarm.model.specs import PortConfig


@attrs.define(eq=False)
class ProcessTask:
    """One task: its preparation and, once started, its process.

    ``begun`` is set once the task has started, or once it is certain that it never will.
    """

    context: TaskContext
    launch: Launch
    stop_signal: int
    volumes: tuple[str, ...] = ()
    uses: tuple[VolumeMount, ...] = ()
    paths: tuple[str, ...] = ()  # host paths that the task must see
    ports: tuple[PortConfig, ...] = ()  # the host ports that were chosen for it
    process: SupervisedTask | None = None
    address: str = ""  # where the host reaches a task with a network namespace of its own
    begun: trio.Event = attrs.field(factory=trio.Event)
