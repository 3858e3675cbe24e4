"""The tasks that the executor conformance checks run, as shell scripts and as functions."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

import attrs
import trio
import trio.testing

from pyswarm._base.exports import exported_by
from pyswarm._core.agent import TaskContext
from pyswarm.model.specs import ContainerSpec, Healthcheck

__all__ = ["Behaviours", "ShellBehaviours", "CallableBehaviours"]


@exported_by("pyswarm.testing")
class Behaviours(Protocol):
    """The tasks that the checks need, as specs that the executor under test can run."""

    def exits(self, code: int) -> ContainerSpec:
        """Return a task that ends at once with this exit code."""
        ...

    def says(self, *lines: str) -> ContainerSpec:
        """Return a task that prints the lines and succeeds."""
        ...

    def runs(self, line: str) -> ContainerSpec:
        """Return a task that prints a line, then runs until it is asked to stop."""
        ...

    def ignores_stop(self, line: str) -> ContainerSpec:
        """Return a task that ignores requests to stop, and prints a line as soon as it ignores
        them."""
        ...

    def shows_env(self, name: str) -> ContainerSpec:
        """Return a task that prints the value of a variable."""
        ...

    def shows_file(self, kind: str, target: str) -> ContainerSpec:
        """Return a task that prints a secret or config whose target was a relative path."""
        ...

    def checked(self, line: str, variable: str) -> ContainerSpec:
        """Return the task of :meth:`runs`, with a health check that succeeds if this variable is
        ``well``."""
        ...

    def release(self) -> None:
        """End behaviours that cannot be stopped otherwise. Called after each check."""
        ...


class ShellBehaviours:
    """Behaviours for executors that run programs and know an image with a POSIX shell."""

    def __init__(self, image: str = "host") -> None:
        self.image = image

    def shell(self, script: str) -> ContainerSpec:
        return ContainerSpec(image=self.image, command=("/bin/sh", "-c", script))

    def exits(self, code: int) -> ContainerSpec:
        return self.shell(f"exit {code}")

    def says(self, *lines: str) -> ContainerSpec:
        return self.shell("; ".join(f"echo '{line}'" for line in lines))

    def runs(self, line: str) -> ContainerSpec:
        return self.shell(f"trap 'exit 0' TERM; echo {line}; while :; do sleep 60 & wait; done")

    def ignores_stop(self, line: str) -> ContainerSpec:
        return self.shell(f"trap '' TERM; echo {line}; while :; do sleep 60; done")

    def shows_env(self, name: str) -> ContainerSpec:
        return self.shell(f'echo "${name}"')

    def shows_file(self, kind: str, target: str) -> ContainerSpec:
        variable = f"PYSWARM_{kind.upper()}S_DIR"
        root = "/run/secrets" if kind == "secret" else ""
        return self.shell(f'cat "${{{variable}:-{root}}}/{target}"')

    def checked(self, line: str, variable: str) -> ContainerSpec:
        check = Healthcheck(test=("CMD-SHELL", f'test "${variable}" = well'), interval=0.01)
        return attrs.evolve(self.runs(line), healthcheck=check)

    def release(self) -> None:
        """Do nothing: processes can be killed."""


class CallableBehaviours:
    """Behaviours for ``CallableExecutor``: give it :meth:`images` and :meth:`checks`."""

    def __init__(self) -> None:
        self._released = threading.Event()

    def images(self) -> Mapping[str, Callable[[TaskContext], Awaitable[object]]]:
        """Return the functions behind the behaviours, by image name."""
        return {
            "exits": _exits,
            "says": _says,
            "runs": _runs,
            "ignores": self._ignores,
            "env": _shows_env,
            "file": _shows_file,
        }

    def checks(self) -> Mapping[str, Callable[[TaskContext], Awaitable[object]]]:
        """Return the functions behind the health checks, by name."""
        return {"well": _is_well}

    def exits(self, code: int) -> ContainerSpec:
        return ContainerSpec(image="exits", args=(str(code),))

    def says(self, *lines: str) -> ContainerSpec:
        return ContainerSpec(image="says", args=lines)

    def runs(self, line: str) -> ContainerSpec:
        return ContainerSpec(image="runs", args=(line,))

    def ignores_stop(self, line: str) -> ContainerSpec:
        return ContainerSpec(image="ignores", args=(line,))

    def shows_env(self, name: str) -> ContainerSpec:
        return ContainerSpec(image="env", args=(name,))

    def shows_file(self, kind: str, target: str) -> ContainerSpec:
        return ContainerSpec(image="file", args=(kind, target))

    def checked(self, line: str, variable: str) -> ContainerSpec:
        check = Healthcheck(test=("CMD", "well"), interval=0.01)
        return ContainerSpec(image="runs", args=(line, variable), healthcheck=check)

    def release(self) -> None:
        self._released.set()
        self._released = threading.Event()

    async def _ignores(self, task: TaskContext) -> None:
        released = self._released
        task.log(task.args[0])
        with trio.CancelScope(shield=True):
            while not released.is_set():  # noqa: ASYNC110 (set from another thread)
                await trio.sleep(0.01)


async def _exits(task: TaskContext) -> int:
    await trio.lowlevel.checkpoint()
    return int(task.args[0])


async def _says(task: TaskContext) -> None:
    await trio.lowlevel.checkpoint()
    for line in task.args:
        task.log(line)


async def _runs(task: TaskContext) -> None:
    task.log(task.args[0])
    await trio.sleep_forever()


async def _is_well(task: TaskContext) -> bool:
    await trio.lowlevel.checkpoint()
    return task.env.get(task.args[1]) == "well"


async def _shows_env(task: TaskContext) -> None:
    await trio.lowlevel.checkpoint()
    task.log(task.env[task.args[0]])


async def _shows_file(task: TaskContext) -> None:
    await trio.lowlevel.checkpoint()
    kind, target = task.args
    root = "/run/secrets/" if kind == "secret" else "/"
    task.log(task.files[root + target].data.decode())
