"""Adds an image's digest and sealed registry credentials to a service's request.

Both happen here, in the runtime of the manager that takes the request, before the request is made.
"""

from __future__ import annotations

from functools import partial

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._api.sdk.workloads.mistakes import log_mistakes
from pyswarm.errors import InvalidArgument
from pyswarm.model import Platform, ServiceSpec
from pyswarm.model.rules.limits import check_spec
from pyswarm.model.settings.auth import auth_text, sealed_auth
from pyswarm.model.settings.image_platforms import (
    image_platforms,
    with_platforms,
    with_platforms_label,
)
from pyswarm.model.settings.references import with_container


async def pin_image(
    backend: StoreBackend,
    spec: ServiceSpec,
    *,
    current: ServiceSpec | None = None,
    force_resolve: bool = False,
    resolve: bool = True,
    inherits_platforms: bool = False,
) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Return ``spec`` with its image pinned and its credentials sealed, and all its warnings.

    With a ``current`` spec, the registry is queried only if the image differs from it.
    ``force_resolve`` queries it regardless, which is needed when a user has set the image, perhaps
    to the same tag. With ``resolve=False`` the registry is never queried. ``inherits_platforms``
    says that ``spec`` is an edited copy of ``current``, so that equal platforms are no new choice.
    """
    from pyswarm._core.node.handlers.ignored import senseless_values  # only a server needs it

    check_spec(spec, current)  # reject an invalid spec without waiting for a registry
    stored = [*senseless_values(current)] if current is not None else []
    if problems := [text for text in senseless_values(spec) if text not in stored]:
        raise InvalidArgument(problems[0])
    old_platforms = image_platforms(current) if current is not None else ()
    is_inherited = inherits_platforms and _platforms(spec) == old_platforms
    has_own_platforms = bool(_platforms(spec)) and not is_inherited
    warning = ""
    pinned = core.keep_pinned(spec, current) if current is not None and not force_resolve else None
    if pinned is not None:
        spec = pinned
    elif current is None or force_resolve or _image(spec) != _image(current):
        spec = spec if has_own_platforms else with_platforms(spec, ())
        if resolve and backend.images is not None:
            auth = await _plain_auth(backend, spec)
            pin = partial(core.pin, backend.images, spec, auth=auth, current=current)
            spec, warning = await backend.loop.run(pin)
        if old_platforms and not has_own_platforms and _image(spec) == _image(current):
            spec = with_platforms(spec, old_platforms)  # clients list them in different ways
    if current and (_image(spec), _platforms(spec)) == (_image(current), _platforms(current)):
        # The label alone must not make a change out of a spec that is applied again.
        has_own_platforms = has_own_platforms and not old_platforms
    spec = with_platforms_label(spec, is_own=has_own_platforms)
    spec = await seal_credentials(backend, spec, current)
    ignored = await backend.loop.evaluate(partial(backend.ignored_settings, spec))
    log_mistakes(ignored)
    return spec, (*([warning] if warning else []), *ignored)


async def seal_credentials(
    backend: StoreBackend, spec: ServiceSpec, current: ServiceSpec | None
) -> ServiceSpec:
    """Return ``spec`` with its credentials sealed."""
    auth = await _plain_auth(backend, spec)  # this rejects a ciphertext of another swarm
    if auth and sealed_auth(_auth(spec)) is None:
        current_sealed = sealed_auth(_auth(current))
        if (
            current_sealed is not None
            and await backend.open_sealed(current_sealed) == auth.encode()
        ):
            auth = _auth(current)  # a new ciphertext would look like a change
        else:
            auth = auth_text(await backend.seal(auth.encode()))
        spec = with_container(spec, registry_auth=auth)
    return spec


async def _plain_auth(backend: StoreBackend, spec: ServiceSpec) -> str:
    if (sealed := sealed_auth(_auth(spec))) is None:
        return _auth(spec)
    return (await backend.open_sealed(sealed)).decode("utf-8", "replace")


def _auth(spec: ServiceSpec | None) -> str:
    return spec.task.container.registry_auth if spec and spec.task.container else ""


def _image(spec: ServiceSpec | None) -> str:
    return spec.task.container.image if spec and spec.task.container else ""


def _platforms(spec: ServiceSpec) -> tuple[Platform, ...]:
    return spec.task.placement.platforms
