"""Resolves an image's tag to a digest, before the request is made.

A tag may name another image tomorrow; a digest never does. So the manager that takes a request asks
an *image resolver*, outside of any turn, and writes ``name:tag@sha256:…`` into the request: all
tasks of a service run the same image. It asks when a service is created and when its image is set,
never for another change. If the resolver has no answer, a warning says so, and a service that is
pinned to the same tag keeps its digest. Otherwise the tag stays, and each worker resolves it.
"""

import logging
from typing import Protocol, runtime_checkable

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidArgument, SwarmError
from pyswarm.model import ServiceSpec
from pyswarm.model.images import HOST_IMAGE, ImageReference, ResolvedImage
from pyswarm.model.resources import Platform
from pyswarm.model.settings.image_platforms import image_platforms, with_platforms
from pyswarm.model.settings.references import with_container

logger: logging.Logger = logging.getLogger("pyswarm.images")

WARNING = "warning"
"""A key in the details of a resolver's error. Its value replaces the usual warning, and nothing is
logged. It is for resolvers that run in the user's own process."""


@exported_by("pyswarm")
class ImageResolver(Protocol):
    """Returns the digest that a tag stands for. ``auth`` is Docker's ``X-Registry-Auth``."""

    async def resolve(self, image: ImageReference, auth: str = "", /) -> ResolvedImage:
        """Return the digest. Raises a :class:`SwarmError` if it cannot be found."""
        ...


@runtime_checkable
class LoginResolver(Protocol):
    """A resolver that can also try credentials. ``auth`` is the value of ``X-Registry-Auth``."""

    async def login(self, server: str, auth: str, /) -> str:
        """Return the identity token to use instead of the credentials, or "". Raises a
        :class:`SwarmError` if they are wrong, or no registry answers.
        """
        ...


async def pin(
    resolver: ImageResolver | None,
    spec: ServiceSpec,
    *,
    auth: str = "",
    current: ServiceSpec | None = None,
) -> tuple[ServiceSpec, str]:
    """Return ``spec`` with its image at the current digest, and a warning if that failed.

    An image with a digest stays as it is. So do the default image, which no registry has, and an
    invalid reference, which the leader refuses later. If the spec's placement names no platforms,
    it gets the platforms of the image. If the tag cannot be resolved, the digest that ``current``
    has for it stays, because the bare tag may name an older image on a node.
    """
    container = spec.task.container
    if resolver is None or container is None or container.image == HOST_IMAGE:
        return spec, ""
    try:
        image = ImageReference.parse(container.image)
    except InvalidArgument:
        return spec, ""
    if image.digest:
        return spec, ""
    try:
        resolved = await resolver.resolve(image.tagged, auth)
        pinned = str(image.pinned(resolved.digest))
    except SwarmError as error:
        if current is not None and (kept := keep_pinned(spec, current)):
            return kept, f"service {spec.name} keeps its earlier digest of {image}: {error}"
        if reported := error.details.get(WARNING):
            return spec, str(reported)
        warning = f"unable to pin image {image} to digest: {error}"
        logger.warning("%s", warning)
        return spec, warning
    return _with_pinned_image(spec, pinned, resolved.platforms), ""


def keep_pinned(spec: ServiceSpec, current: ServiceSpec) -> ServiceSpec | None:
    """Return ``spec`` at the digest of ``current`` if both name the same tag, else None."""
    new, old = spec.task.container, current.task.container
    if new is None or old is None:
        return None
    try:
        wanted, pinned = ImageReference.parse(new.image), ImageReference.parse(old.image)
    except InvalidArgument:
        return None
    if wanted.digest or not pinned.digest or not wanted.names_same_as(pinned):
        return None
    return _with_pinned_image(spec, old.image, image_platforms(current))


def _with_pinned_image(
    spec: ServiceSpec, image: str, platforms: tuple[Platform, ...]
) -> ServiceSpec:
    spec = with_container(spec, image=image)
    return spec if spec.task.placement.platforms else with_platforms(spec, platforms)
