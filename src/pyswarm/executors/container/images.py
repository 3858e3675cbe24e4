"""Ensures that the engine has the images that tasks need.

An existing image is used without asking a registry if its name is an ID or has a digest, or if
Podman built it locally (``localhost/…``). Any other tag may have moved, so the registry is asked;
if it does not answer, the node uses the image that it has.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Mapping
from typing import Any

import attrs

from pyswarm._core.agent import TaskRejected
from pyswarm._core.agent.executor import drop_line
from pyswarm._core.docker_api.convert import GoStruct
from pyswarm._core.docker_api.convert.containers import HEALTH
from pyswarm._io.docker_client.engine import EngineClient, NoSuchObject, fields, items
from pyswarm.errors import InvalidArgument
from pyswarm.executors.container.pulls import Pulls
from pyswarm.model.engine import Image
from pyswarm.model.images import ImageReference
from pyswarm.model.objects import Task
from pyswarm.model.rules.causes import is_stalled_pull
from pyswarm.model.rules.stored_texts import NO_IMAGE, PULL_FAILED, STALLED
from pyswarm.model.states import TaskOrigin

logger: logging.Logger = logging.getLogger("pyswarm.executor")

LOCAL_REGISTRY = "localhost"
IMAGE_ID = re.compile(r"sha256:[0-9a-f]{12,64}")
NOT_ABOUT_THE_NAME = re.compile(
    rf"too ?many ?requests|unauthorized|authentication|auth cred|no space left|{STALLED}",
    re.IGNORECASE,
)
"""Matches the errors of pulls after which nobody should look for a mistake in the image's name."""


class EngineImages:
    """The engine's images, by the names that services used."""

    def __init__(self, client: EngineClient, stall_s: float) -> None:
        self._client = client
        self.pulls: Pulls = Pulls(client, stall_s)
        self.known: dict[str, Image] = {}
        self._pulled_for: dict[str, int] = {}  # by image: the version of the newest spec

    async def ensure(
        self,
        name: str,
        auth: str,
        report: Callable[[str], None] = drop_line,
        task: Task | None = None,
    ) -> tuple[str, Image]:
        """Pull the image if needed; return its name in the engine's API, and its description.
        ``report`` receives the progress of the pull.

        Raises :class:`TaskRejected` if the image does not exist.
        """
        reference = parse_image(name)
        image = await self._find(reference)
        problem = ""
        is_built_locally = self._client.is_podman and reference.domain == LOCAL_REGISTRY
        is_current = image is not None and (reference.digest or is_built_locally)
        if not is_current and not IMAGE_ID.fullmatch(name):
            # A restart may have a newer spec than the local image, and no update would replace it.
            is_restart = (
                task is not None
                and task.origin is TaskOrigin.RESTARTED
                and task.spec_version <= self._pulled_for.get(name, -1)
            )
            problem = await self.pulls.pull(
                reference, auth, report, is_present=image is not None, is_restart=is_restart
            )
            if task is not None and not problem:
                self._pulled_for[name] = max(task.spec_version, self._pulled_for.get(name, 0))
            if image is None or not problem:
                image = await self._find(reference)
        if image is None and NOT_ABOUT_THE_NAME.search(problem):
            raise TaskRejected(f"{PULL_FAILED} {name}: {problem}")
        if image is None:
            raise TaskRejected(f"{NO_IMAGE}: {name}" + (f" ({problem})" if problem else ""))
        if problem and (name not in self.known or is_stalled_pull(problem)):
            logger.warning("%s could not be pulled, so the local image is used: %s", name, problem)
        self.known[name] = image
        return api_name(reference), image

    async def _find(self, reference: ImageReference) -> Image | None:
        try:
            response = await self._client.ask("GET", f"/images/{api_name(reference)}/json")
            config = fields(response, "Config")
            if self._client.is_podman:  # only its native route shows the health check
                native = await self._client.ask("GET", f"/libpod/images/{response['Id']}/json")
                config = {**config, "Healthcheck": native.get("Healthcheck")}
        except NoSuchObject:
            return None
        return image_of(str(reference), config)


def parse_image(name: str) -> ImageReference:
    """Parse an image's name. Raises :class:`TaskRejected`."""
    try:
        return ImageReference.parse(name).tagged
    except InvalidArgument as error:
        raise TaskRejected(f"{error}: {name}") from None


def api_name(reference: ImageReference) -> str:
    """Return the name for an engine's API. Podman takes a tag or a digest, never both."""
    return str(attrs.evolve(reference, tag="") if reference.digest else reference)


def image_of(name: str, config: Mapping[str, Any]) -> Image:
    """Return an image from the engine's answer."""
    pairs = [str(variable).partition("=") for variable in items(config.get("Env"))]
    check = fields(config, "Healthcheck")
    return Image(
        entrypoint=tuple(items(config.get("Entrypoint"))),
        command=tuple(items(config.get("Cmd"))),
        env={key: value for key, _, value in pairs},
        dir=str(config.get("WorkingDir") or ""),
        user=str(config.get("User") or ""),
        stop_signal=str(config.get("StopSignal") or ""),
        healthcheck=HEALTH.from_struct(GoStruct(check)) if items(check.get("Test")) else None,
        name=name,
    )
