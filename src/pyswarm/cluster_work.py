"""The methods of ``Cluster`` that run an application's own work and find it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Unpack, cast

from pyswarm.exports import LazyModule
from pyswarm.ioutil.operations import ApiObject, local, reads

if TYPE_CHECKING:
    from pyswarm import Cluster, model, sdk
else:
    model = LazyModule("pyswarm.model")
    sdk = LazyModule("pyswarm.sdk")


class ClusterWork(ApiObject):
    """A part of :class:`Cluster`; it is not used on its own."""

    _member: sdk.Member

    @property
    def call(self) -> sdk.FunctionCaller:
        """Runs a Python function on some node: ``await cluster.call(function, *args)``."""
        return sdk.FunctionCaller(cast("Cluster", self))

    @reads
    async def address(
        self, task: sdk.TaskHandle | model.Task | str, port: int, *, protocol: str = "tcp"
    ) -> tuple[str, int]:
        """Return the host and port at which a client reaches the target ``port`` of one task.

        Raises ``Unavailable`` if the task is not running, and ``FailedPrecondition`` if it is on
        another node and no published port leads to it alone.
        """
        return await sdk.address(self._member, task, port, protocol)

    @local
    async def run(
        self,
        command: Sequence[str | os.PathLike[str]],
        /,
        *,
        timeout: float | None = None,
        retries: int = 0,
        **options: Unpack[model.ServiceOptions],
    ) -> sdk.CompletedRun:
        """Run a command once on some node, and return its exit code and output.

        The keywords are those of a service. The job is removed when this call ends or is cancelled,
        and also if this process dies. Raises ``TaskLost`` if its node dies and no ``retries`` are
        left, ``FailedPrecondition`` if the node cannot run it, and ``DeadlineExceeded``.
        """
        job = sdk.jobs.Job(command, options, timeout, retries)
        return await sdk.jobs.run_job(cast("Cluster", self), job)

    @local
    async def object_kinds(self) -> list[str]:
        """Return the kinds of which applications have stored :meth:`objects`, sorted by name."""
        from pyswarm.sdk.object_requests import ObjectRequests

        return sorted({one.spec.kind for one in await ObjectRequests(self._member)._list_all()})

    @reads
    async def _wait_for_job(self, id: str, version: int, error: str) -> tuple[model.Task, str]:
        return await sdk.jobs.wait_for_task(self._member, id, version, error)
