"""Tells the platforms that a service took from its image from those that the user chose.

Whoever pins an image to a digest also writes the image's platforms into the spec, and Docker's
clients leave no record of that. So the platforms beside a digest count as the image's, unless
:data:`OWN_PLATFORMS_LABEL` lists them.
"""

from __future__ import annotations

import attrs

from pyswarm.model.resources import Platform
from pyswarm.model.specs import ServiceSpec

OWN_PLATFORMS_LABEL = "org.pyswarm.platforms"
"""Its value lists the platforms, so that it has no effect once another client has replaced them."""


def image_platforms(spec: ServiceSpec) -> tuple[Platform, ...]:
    """Return the platforms of ``spec`` if they came from its image; none if the user chose them."""
    is_own = not _has_digest(spec) or spec.labels.get(OWN_PLATFORMS_LABEL) == _label_value(spec)
    return () if is_own else spec.task.placement.platforms


def with_platforms(spec: ServiceSpec, platforms: tuple[Platform, ...]) -> ServiceSpec:
    """Return ``spec`` with other platforms."""
    placement = attrs.evolve(spec.task.placement, platforms=platforms)
    return attrs.evolve(spec, task=attrs.evolve(spec.task, placement=placement))


def with_platforms_label(spec: ServiceSpec, *, is_own: bool) -> ServiceSpec:
    """Return ``spec`` with a record of whether the user chose its platforms."""
    labels = {key: value for key, value in spec.labels.items() if key != OWN_PLATFORMS_LABEL}
    if is_own and _has_digest(spec):
        labels[OWN_PLATFORMS_LABEL] = _label_value(spec)
    return spec if labels == spec.labels else attrs.evolve(spec, labels=labels)


def _has_digest(spec: ServiceSpec) -> bool:
    return spec.task.container is not None and "@" in spec.task.container.image


def _label_value(spec: ServiceSpec) -> str:
    return ",".join(sorted(f"{p.os}/{p.architecture}" for p in spec.task.placement.platforms))
