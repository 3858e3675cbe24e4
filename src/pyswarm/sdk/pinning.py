"""Adds an image's digest and sealed registry credentials to a service's request.

Both happen here, in the runtime of the manager that takes the request, before the request is made.
"""

from __future__ import annotations

from functools import partial

from pyswarm.model import ServiceSpec
from pyswarm.model.auth import auth_text, sealed_auth
from pyswarm.model.limits import check_spec
from pyswarm.model.references import with_container
from pyswarm.sdk import core
from pyswarm.sdk.backends.protocols import StoreBackend


async def pin_image(
    backend: StoreBackend,
    spec: ServiceSpec,
    *,
    current: ServiceSpec | None = None,
    force_resolve: bool = False,
    resolve: bool = True,
) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Return ``spec`` with its image pinned and its credentials sealed, and all its warnings.

    With a ``current`` spec, the registry is queried only if the image differs from it.
    ``force_resolve`` queries it regardless, which is needed when a user has set the image, perhaps
    to the same tag. With ``resolve=False`` the registry is never queried.
    """
    check_spec(spec, current)  # reject an invalid spec without waiting for a registry
    auth = spec.task.container.registry_auth if spec.task.container is not None else ""
    sealed = sealed_auth(auth)
    if sealed is not None:
        auth = (await backend.open_sealed(sealed)).decode("utf-8", "replace")
    warning = ""
    pinned = core.keep_pinned(spec, current) if current is not None and not force_resolve else None
    is_new = current is None or force_resolve or _image(spec) != _image(current)
    if pinned is not None:
        spec = pinned
    elif resolve and is_new and backend.images is not None:
        spec, warning = await backend.loop.run(partial(core.pin, backend.images, spec, auth=auth))
    if auth and sealed is None:
        spec = await _with_sealed_auth(backend, spec, current, auth)
    ignored = await backend.loop.evaluate(partial(backend.ignored_settings, spec))
    return spec, (*([warning] if warning else []), *ignored)


def _image(spec: ServiceSpec) -> str:
    return spec.task.container.image if spec.task.container is not None else ""


async def _with_sealed_auth(
    backend: StoreBackend, spec: ServiceSpec, current: ServiceSpec | None, auth: str
) -> ServiceSpec:
    """Return ``spec`` with sealed credentials. If ``current`` has the same credentials, its
    ciphertext is reused."""
    container = spec.task.container
    assert container is not None
    encoded = ""
    current_auth = (
        current.task.container.registry_auth if current and current.task.container else ""
    )
    current_sealed = sealed_auth(current_auth)
    if current_sealed is not None and await backend.open_sealed(current_sealed) == auth.encode():
        encoded = current_auth
    encoded = encoded or auth_text(await backend.seal(auth.encode()))
    return with_container(spec, registry_auth=encoded)
