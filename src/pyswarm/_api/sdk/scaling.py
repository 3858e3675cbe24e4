"""Scales a service by a rule, for the duration of a block.

The rule is a function of the program, and runs in the program's own loop. Its decision is sent as
the same request as ``service.scale``, with the reason. :mod:`pyswarm._core.orchestrator.autoscale`
applies the bounds and the cooldown.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.object_requests import has_format
from pyswarm._api.sdk.operations import ApiObject, local, writes
from pyswarm._api.sdk.services import ServiceHandle, Services
from pyswarm._base.arguments import check_function
from pyswarm._base.exports import exported_by
from pyswarm._io.ioutil.errorgroups import run_alongside
from pyswarm._io.ioutil.observe import log_event
from pyswarm._io.ioutil.user_calls import SLOW_S, SupervisedCall
from pyswarm.errors import InvalidArgument, NotFound, Unimplemented, exception_text
from pyswarm.model import Replicated
from pyswarm.model.parse import parse_duration
from pyswarm.model.requests import UpdateService

AUTOSCALING_FORMAT = 5  # the format that introduced ``Service.is_autoscaled``

FINISH_S = 5.0  # how long the end of the block waits for a change that has been sent


class ScalingRequests(ApiObject, target="scaling"):
    """The requests of an autoscaler, in the node or in a daemon."""

    @writes
    async def _mark_autoscaled(self, service_id: str) -> None:
        if has_format(self._store_backend, AUTOSCALING_FORMAT):
            await self._store_backend.request(UpdateService(service_id, 0, autoscale=True))


@exported_by("pyswarm")
class Autoscaler(ApiObject):
    """A service that is scaled by a rule. ``last`` describes the latest decision or error."""

    def __init__(
        self,
        service: ServiceHandle,
        rule: core.Rule | None,
        limits: core.ScalingLimits,
        every: float,
    ) -> None:
        self._backend = service._backend
        self.service = service
        self.last: str = "nothing has changed yet"
        self._rule = rule or core.by_cpu()
        self._needs_usage = rule is None
        self._limits = limits
        self._every = every
        self._changed_at = float("-inf")
        self._scaling = trio.Lock()  # held while a change is in flight
        self._cpu: dict[str, tuple[float, float]] = {}
        """For each task, the time of its last measurement, and its CPU seconds then."""
        self._last_error = ""

    @local(may_write=True)
    async def run(self) -> None:
        """Apply the rule periodically, until the service is removed."""
        await self._run()

    async def _run(self) -> None:
        while True:
            await trio.sleep(self._every)
            try:
                await self._apply_rule()
            except NotFound as error:
                self.last = str(error)
                return
            except Exception as error:
                self._record_error(error)

    def _record_error(self, error: Exception) -> None:
        self.last = exception_text(error)
        if self.last != self._last_error:
            self._last_error = self.last
            fields = {"service": self.service.name, "error": self.last, "exc": error}
            log_event(self._backend.log_name, "autoscale.failed", "warning", fields)

    async def _mark_service(self) -> None:
        """Record in the swarm that deployments should leave the number of replicas alone."""
        if not self.service.value.is_autoscaled and self._backend.peer_format >= AUTOSCALING_FORMAT:
            await ScalingRequests(self._backend)._mark_autoscaled(self.service.id)

    async def _apply_rule(self) -> None:
        load = await self.measure()
        await self._mark_service()
        name = f"the scaling rule of {self.service.name}"
        try:
            answer = await SupervisedCall(self._backend.log_name, name, slow=SLOW_S).run(
                self._rule, load
            )
        except Exception as error:  # even a NotFound does not mean that the service is gone
            self._record_error(error)
            return
        chosen = self._limits.choose(load, answer, trio.current_time() - self._changed_at)
        if chosen is not None:
            count, reason = chosen
            async with self._scaling:
                await self.service.scale(count, because=reason)
                self._changed_at = trio.current_time()
                self.last = f"scaled from {load.replicas} to {count} replicas: {reason}"
        self._last_error = ""

    @local
    async def measure(self) -> core.Load:
        """Measure the load for the rule. CPU usage is available from the second measurement on."""
        service = await self.service.refresh()
        if not isinstance(service.spec.mode, Replicated):
            raise InvalidArgument(
                f"{self.service.name} has no replica count to scale",
                hint="its mode is not replicated",
            )
        running = await self.service.running()
        try:
            usages = await self.service.usage()
        except Unimplemented:
            if self._needs_usage:
                raise
            usages = []
        now, before = trio.current_time(), self._cpu
        self._cpu = {usage.task_id: (now, usage.cpu_seconds) for usage in usages}
        cpu = {
            usage.task_id: max(usage.cpu_seconds - before[usage.task_id][1], 0.0) / elapsed
            for usage in usages
            if usage.task_id in before and (elapsed := now - before[usage.task_id][0]) > 0
        }
        memory = {usage.task_id: usage.memory_bytes for usage in usages}
        return core.load_of(service, cpu, memory, len(running))


@asynccontextmanager
async def autoscale(
    services: Services,
    service: str | ServiceHandle,
    rule: core.Rule | None,
    least: int,
    most: int,
    cooldown: float | str | timedelta,
    every: float | str | timedelta,
) -> AsyncIterator[Autoscaler]:
    """Scale a service (a handle or a name) during this block. Raises ``InvalidArgument``, and an
    error of the first measurement."""
    handle = await services.get(service) if isinstance(service, str) else service
    if rule is not None:
        check_function("a scaling rule", rule, "load")
    limits = core.ScalingLimits(least, most, parse_duration(cooldown))
    if rule is None and not least:
        raise InvalidArgument(
            "min must be at least 1 for the rule by CPU use",
            hint="without a running task there is no CPU usage that could trigger scaling up",
        )
    if (seconds := parse_duration(every)) <= 0:
        raise InvalidArgument(f"every must be longer than 0 s, not {every!r}")
    scaler = Autoscaler(handle, rule, limits, seconds)
    await scaler.measure()
    await scaler._mark_service()
    async with run_alongside(scaler._run):
        yield scaler
        # Wait for a change in flight. If it were cancelled, it could still be applied without being
        # reported in `last`.
        with trio.move_on_after(FINISH_S):
            async with scaler._scaling:
                pass
