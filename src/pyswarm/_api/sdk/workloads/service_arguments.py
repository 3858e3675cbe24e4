"""Turns the arguments that describe a service into its spec, and looks up the names in them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import attrs

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._api.sdk.sources import resolved_in_caller
from pyswarm.errors import InvalidArgument
from pyswarm.model import Service, ServiceSpec
from pyswarm.model.keywords.build import service_spec
from pyswarm.model.keywords.change import REFERENCE_REMOVALS, changed, edited_networks
from pyswarm.model.settings.references import (
    Reference,
    reference_parts,
    references,
    with_id_and_name,
    with_networks,
    with_references,
)
from pyswarm.model.strings import trimmed

if TYPE_CHECKING:
    from pyswarm._core.store import Reader


def spec_from_arguments(spec: ServiceSpec | str | None, name: str, options: Any) -> ServiceSpec:
    """Return the spec that the arguments of ``create`` describe."""
    if name and spec is not None:
        raise InvalidArgument(
            "give the name once: as the first argument, or as name=",
            hint="the first argument is the service's name; pass an image as image=",
        )
    if isinstance(spec, ServiceSpec):
        if options:
            raise InvalidArgument("give a spec, or a name and keywords, not both")
        return attrs.evolve(resolved_in_caller(spec), name=trimmed(spec.name))
    return service_spec(spec or name, **resolved_in_caller(options))


async def resolve_references(backend: StoreBackend, spec: ServiceSpec) -> ServiceSpec:
    """Return ``spec`` with ids for the networks, secrets and configs that it names.

    Raises ``NotFound`` for one that does not exist.
    """
    if not spec.task.networks and not references(spec.task):
        return spec

    def look_up(store: Reader) -> ServiceSpec:
        def with_id(reference: Reference) -> Any:
            kind, id, name, _ = reference_parts(reference)
            if id:
                return reference
            existing = core.lookup.find(store, kind, name)
            return with_id_and_name(reference, existing.id, existing.spec.name)

        linked = with_networks(spec, lambda name: str(core.lookup.find(store, "network", name).id))
        return attrs.evolve(linked, task=with_references(linked.task, with_id))

    return await backend.read(look_up)


async def changed_spec(
    backend: StoreBackend, service: Service, changes: Mapping[str, Any]
) -> ServiceSpec:
    """Return the service's spec as the keywords of ``update`` change it."""
    ids = await _network_ids(backend, changes)
    return changed(
        service.spec,
        await _with_current_removals(backend, changes, service.spec),
        network_id=lambda name: ids.get(name, name),
        endpoint=service.endpoint,
    )


async def _network_ids(backend: StoreBackend, changes: Mapping[str, Any]) -> dict[str, str]:
    """Return the ids of the networks that ``network_add`` and ``network_rm`` name.

    Raises ``NotFound`` for one that does not exist.
    """
    names = edited_networks(changes)
    if not names:
        return {}
    return await backend.read(
        lambda store: {name: core.lookup.find(store, "network", name).id for name in names}
    )


async def _with_current_removals(
    backend: StoreBackend, changes: Mapping[str, Any], spec: ServiceSpec
) -> Mapping[str, Any]:
    """Return ``changes``, in which the removal of a rotated secret or config names the version that
    ``spec`` uses."""
    if changes.keys().isdisjoint(REFERENCE_REMOVALS):
        return changes
    return await backend.read(
        lambda store: core.rotations.with_current_removals(store, changes, spec)
    )
