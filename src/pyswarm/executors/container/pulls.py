"""Pulls images, one at a time for each image, and reports progress.

Tasks that need an image that is being pulled wait for it and receive its progress. If the task that
started the pull is cancelled, a waiting task takes over. A task with other credentials asks the
registry again, which is quick, since the layers exist.

A pull can be given up when it makes no progress. Two kinds of silence are normal: an engine says
little while it unpacks a layer, and nothing while a layer waits behind its other downloads. A
mirror may also be silent until it has fetched a layer, so there is no limit by default.

After a stalled download, a restarted task uses the local image if this run of the node has pulled
that tag since the service last changed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from datetime import timedelta
from math import inf
from typing import Any

import attrs
import trio

from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal, fields, streamed_error
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.loops.waiter import optional_timeout
from pyswarm.errors import InvalidArgument
from pyswarm.model.images import ImageReference
from pyswarm.model.rules.stored_texts import STALLED

PROGRESS_INTERVAL_S = 2.0
"""The time between two progress messages of a pull. A shorter pull sends none, which saves the
swarm a write."""

REGISTRY_SILENCE_S = 30.0  # how long a registry may be silent before the local image is used
STALL_S = 90.0  # a longer silence is reported; a busy engine gets at least this time for a layer
MB = 1_000_000
UNPACKED_PER_S = MB / 2  # far slower than any working disk

DOWNLOADED = ("Download complete", "Extracting", "Pull complete")
LAYER = ("Pulling fs layer", "Waiting", "Downloading", "Verifying Checksum", *DOWNLOADED)


def stall_seconds(pull_idle_timeout: float | str | timedelta | None) -> float:
    """Return the option in seconds. Raises ``InvalidArgument``."""
    if (seconds := optional_timeout(pull_idle_timeout)) == 0:
        hint = 'pass a duration such as "10m"'
        raise InvalidArgument("pull_idle_timeout must be longer than 0 s", hint=hint)
    return seconds or inf


class PullProgress:
    """The progress of a pull, from the engine's messages about each layer."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._bytes: dict[str, int] = {}
        self._complete_layers: set[str] = set()
        self._latest: dict[str, tuple[str, object]] = {}  # the status and position of each layer

    @property
    def is_queued(self) -> bool:
        """Whether all layers that are still missing wait for the engine's other downloads."""
        return {status for status, _ in self._latest.values()} - {*DOWNLOADED} == {"Waiting"}

    def allowed_silence(self, usual_s: float) -> float:
        """Return how long the next progress may take."""
        statuses = {layer: status for layer, (status, _) in self._latest.items()}
        packed = [layer for layer in self._complete_layers if statuses[layer] != "Pull complete"]
        is_downloaded = len(self._complete_layers) == len(statuses)
        if packed and (is_downloaded or "Extracting" in statuses.values()):
            size = sum(self._bytes[layer] for layer in packed)
            return max(usual_s, STALL_S) + size / UNPACKED_PER_S
        return usual_s

    def note(self, message: Mapping[str, Any]) -> bool:
        """Process one line of the engine's response, and return whether it shows progress. Docker
        and Podman use the same messages."""
        status, layer = str(message.get("status")), str(message.get("id"))
        if status == "Already exists" and layer in self._bytes:
            status = "Pull complete"
        if status not in LAYER:
            return False
        detail = fields(message, "progressDetail")
        earlier, self._latest[layer] = self._latest.get(layer), (status, detail.get("current"))
        known = self._bytes.setdefault(layer, 0)
        if status == "Downloading":
            self._bytes[layer] = max(known, int(detail.get("current") or 0))
        if status in DOWNLOADED:
            self._complete_layers.add(layer)
            self._bytes[layer] = max(known, int(detail.get("total") or 0))
        return earlier != self._latest[layer]

    def __str__(self) -> str:
        if not self._bytes:
            return f"pulling {self._name}"
        size = sum(self._bytes.values()) / MB
        layers = f"{len(self._complete_layers)} of {len(self._bytes)} layers"
        return f"pulling {self._name}: {layers}, {size:.0f} MB"


@attrs.define(eq=False)
class _Pull:
    """One pull, with the tasks that wait for it."""

    auth: str = attrs.field(repr=False)
    progress: PullProgress
    limit_s: float  # how long it may make no progress, once the registry has answered
    ended: trio.Event = attrs.field(factory=trio.Event)
    silence: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    stalls_at: float = inf  # when its silence is reported
    is_over: bool = False
    problem: str = ""

    def restart_timers(self, silence_s: float) -> float:
        """Count the silence from now on, and return how long it may last."""
        now, allowed_s = trio.current_time(), self.progress.allowed_silence(silence_s)
        self.silence.deadline = now + allowed_s
        self.stalls_at = now + self.progress.allowed_silence(STALL_S)
        return allowed_s


class Pulls:
    """The pulls of one engine."""

    def __init__(self, client: EngineClient, stall_s: float = inf) -> None:
        self._client, self._stall_s = client, stall_s
        self._in_progress: dict[str, _Pull] = {}

    def stalled(self) -> list[str]:
        """Return the images whose pulls make no progress."""
        pulls = self._in_progress.items()
        return [name for name, pull in pulls if pull.stalls_at <= trio.current_time()]

    async def pull(
        self,
        image: ImageReference,
        auth: str,
        report: Callable[[str], None],
        *,
        is_present: bool,
        is_restart: bool = False,
    ) -> str:
        """Pull ``image``, or wait for a pull in progress; return why it failed, or "".

        ``auth`` is an ``X-Registry-Auth`` header. ``report`` receives the progress. If the image is
        present, a registry that does not answer is given up soon. A slow download is given up that
        soon only for a restart, since the tag may have moved. Raises ``Unavailable``.
        """
        name = str(image)
        first_s = REGISTRY_SILENCE_S if is_present else self._stall_s
        limit_s = first_s if is_restart else self._stall_s
        while (other := self._in_progress.get(name)) is not None:
            async with _reporting(report, other.progress):
                await other.ended.wait()
            gave_up_early = other.silence.cancelled_caught and other.limit_s < limit_s
            if other.is_over and other.auth == auth and not gave_up_early:
                return other.problem
        pull = self._in_progress[name] = _Pull(auth, PullProgress(name), limit_s)
        try:
            async with _reporting(report, pull.progress):
                pull.problem = await self._pull(image, pull, first_s)
            pull.is_over = True
        finally:
            del self._in_progress[name]
            pull.ended.set()
            self._extend_queued()
        return pull.problem

    def _extend_queued(self) -> None:
        """Let the queued pulls outlast the one ahead of them, even if that stalls from now on."""
        ahead_s = max(self._stall_s, STALL_S) if self._stall_s < inf else STALL_S
        for pull in self._in_progress.values():
            if pull.progress.is_queued:
                pull.stalls_at = trio.current_time() + STALL_S
                pull.silence.deadline = max(
                    pull.silence.deadline, trio.current_time() + 2 * ahead_s
                )

    async def _pull(self, image: ImageReference, pull: _Pull, first_s: float) -> str:
        """Pull the image. The engine responds with 200 at once, and reports errors in the
        stream."""
        query = {"fromImage": image.name, "tag": image.digest or image.tag}
        headers = {"X-Registry-Auth": pull.auth} if pull.auth else {}
        allowed_s, has_answered = pull.restart_timers(first_s), False
        with pull.silence:
            try:
                path = "/images/create"
                async with self._client.open("POST", path, query, headers=headers) as reply:
                    async for message in reply.values():
                        if problem := streamed_error(message):
                            return problem
                        if pull.progress.note(message) or not has_answered:
                            allowed_s, has_answered = pull.restart_timers(pull.limit_s), True
                            self._extend_queued()
            except EngineRefusal as refusal:
                return refusal.message
            return ""
        return f"{STALLED} for {allowed_s:.0f} s"


def _reporting(
    report: Callable[[str], None], progress: PullProgress
) -> AbstractAsyncContextManager[None]:
    """Report the progress to ``report`` for the duration of the block."""

    async def repeat() -> None:
        last = ""
        while True:
            await trio.sleep(PROGRESS_INTERVAL_S)
            if last != (last := str(progress)):
                report(last)

    return run_alongside(repeat)
