"""Pulls images, one at a time for each image, and reports progress.

Tasks that need an image that is being pulled wait for it and receive its progress. If the task that
started the pull is cancelled, a waiting task takes over. A task with other credentials asks the
registry again, which is quick, since the layers exist.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from math import inf
from typing import Any

import attrs
import trio

from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal, fields
from pyswarm._io.ioutil.errorgroups import run_alongside
from pyswarm.model.images import ImageReference

PROGRESS_INTERVAL_S = 2.0
"""The time between two progress messages of a pull. A shorter pull sends none, which saves the
swarm a write."""

REGISTRY_SILENCE_S = 30.0  # how long a registry may be silent before the local image is used
MB = 1_000_000

DOWNLOADED = ("Download complete", "Extracting", "Pull complete")
LAYER = ("Pulling fs layer", "Waiting", "Downloading", "Verifying Checksum", *DOWNLOADED)


class PullProgress:
    """The progress of a pull, from the engine's messages about each layer."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._bytes: dict[str, int] = {}
        self._complete_layers: set[str] = set()

    def note(self, message: Mapping[str, Any]) -> None:
        """Process one line of the engine's response. Docker and Podman use the same messages."""
        status, layer = str(message.get("status")), str(message.get("id"))
        if status not in LAYER:
            return
        detail = fields(message, "progressDetail")
        known = self._bytes.setdefault(layer, 0)
        if status == "Downloading":
            self._bytes[layer] = max(known, int(detail.get("current") or 0))
        if status in DOWNLOADED:
            self._complete_layers.add(layer)
            self._bytes[layer] = max(known, int(detail.get("total") or 0))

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
    ended: trio.Event = attrs.field(factory=trio.Event)
    is_over: bool = False
    problem: str = ""


class Pulls:
    """The pulls of one engine."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._in_progress: dict[str, _Pull] = {}

    async def pull(
        self, image: ImageReference, auth: str, report: Callable[[str], None], *, is_present: bool
    ) -> str:
        """Pull ``image``, or wait for a pull in progress; return why it failed, or "".

        ``auth`` is an ``X-Registry-Auth`` header. ``report`` receives the progress. If the registry
        is silent, a pull of an image that is already present is given up. Raises ``Unavailable``.
        """
        name = str(image)
        while (other := self._in_progress.get(name)) is not None:
            async with _reporting(report, other.progress):
                await other.ended.wait()
            if other.is_over and other.auth == auth:
                return other.problem
        pull = self._in_progress[name] = _Pull(auth, PullProgress(name))
        try:
            async with _reporting(report, pull.progress):
                pull.problem = await self._pull(
                    image, pull, REGISTRY_SILENCE_S if is_present else inf
                )
            pull.is_over = True
        finally:
            del self._in_progress[name]
            pull.ended.set()
        return pull.problem

    async def _pull(self, image: ImageReference, pull: _Pull, silence_s: float) -> str:
        """Pull the image. The engine responds with 200 at once, and reports errors in the
        stream."""
        query = {"fromImage": image.name, "tag": image.digest or image.tag}
        headers = {"X-Registry-Auth": pull.auth} if pull.auth else {}
        with trio.move_on_after(silence_s) as silence:
            try:
                path = "/images/create"
                async with self._client.open("POST", path, query, headers=headers) as reply:
                    async for message in reply.values():
                        silence.deadline = inf
                        if problem := fields(message, "errorDetail").get("message"):
                            return str(problem)
                        if problem := message.get("error"):
                            return str(problem)
                        pull.progress.note(message)
            except EngineRefusal as refusal:
                return refusal.message
            return ""
        return f"the registry did not respond for {silence_s:g} s"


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
