"""Reservations of generic resources as users write them: whole units, or a share of one unit.

Docker's formats have whole numbers only, so there a share is a label of the service, such as
``pyswarm.scheduling.share.gpu=0.25``. The label is only a notation. It becomes a reservation when a
spec is read, and is written again when the spec is shown to a Docker client or exported.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import isclose, isfinite

from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.keywords.spec_paths import with_values
from pyswarm.model.resources import UNIT, GenericResource
from pyswarm.model.specs import ServiceSpec

SHARE_PREFIX = "pyswarm.scheduling.share."
"""A service with the label ``pyswarm.scheduling.share.KIND`` reserves that share of one unit."""


def parse_reservation(kind: str, amount: object) -> GenericResource:
    """Convert a number of units (``2``) or a share of one unit (``0.25``) to a reservation.

    Raises:
        InvalidArgument: ``amount`` is neither, or is not a whole number of thousandths.
    """
    if isinstance(amount, int):
        return GenericResource(kind, amount)
    try:
        number = float(amount)  # type: ignore[arg-type]
    except TypeError, ValueError, OverflowError:
        number = float("nan")
    if number.is_integer():
        return GenericResource(kind, int(number))
    thousandths = round(number * UNIT) if isfinite(number * UNIT) else 0
    if not 0 < thousandths < UNIT or not isclose(thousandths, number * UNIT):
        raise InvalidArgument(
            f"invalid amount of the generic resource {shown(kind)}: {shown(amount)}",
            hint="reserve whole units, such as 2, or a share of one unit in steps of 0.001, "
            "such as 0.25",
        )
    return GenericResource(kind, thousandths=thousandths)


def show_amount(thousandths: int) -> str:
    """Format thousandths of a unit as units: ``2`` or ``0.25``."""
    return str(thousandths / UNIT if thousandths % UNIT else thousandths // UNIT)


def check_shares(reserved: Sequence[GenericResource]) -> None:
    """Raise ``InvalidArgument`` for a share that is out of range, or is combined with another
    reservation of the same kind."""
    for share in (resource for resource in reserved if resource.thousandths):
        if not 0 < share.thousandths < UNIT:
            raise InvalidArgument(
                f"a share of {shown(share.kind)} must be from 1 to {UNIT - 1} thousandths, "
                f"not {share.thousandths}"
            )
        if (
            share.count
            or share.names
            or sum(resource.kind == share.kind for resource in reserved) > 1
        ):
            raise InvalidArgument(
                f"the service reserves a share of {shown(share.kind)}, and more of the same kind",
                hint="reserve either whole units or a share of one unit",
            )


def shares_from_labels(spec: ServiceSpec) -> ServiceSpec:
    """Return ``spec`` with reservations in place of its share labels.

    Raises:
        InvalidArgument: a label is not a share, or whole units of its kind are reserved as well.
    """
    shares = [_share(key, text) for key, text in spec.labels.items() if _is_share_label(key)]
    if not shares:
        return spec
    kinds = [share.kind for share in shares]
    reserved = spec.task.resources.reservations.generic
    kept = [
        resource for resource in reserved if not (resource.thousandths and resource.kind in kinds)
    ]
    check_shares([*kept, *shares])
    labels = {key: text for key, text in spec.labels.items() if not _is_share_label(key)}
    return _with(spec, sorted([*kept, *shares], key=lambda resource: resource.kind), labels)


def shares_as_labels(spec: ServiceSpec) -> ServiceSpec:
    """Return ``spec`` with labels in place of its shares, as Docker's formats need it."""
    reserved = spec.task.resources.reservations.generic
    labels = {
        SHARE_PREFIX + resource.kind: show_amount(resource.thousandths)
        for resource in reserved
        if resource.thousandths
    }
    if not labels:
        return spec
    return _with(
        spec,
        (resource for resource in reserved if not resource.thousandths),
        {**spec.labels, **labels},
    )


def _is_share_label(key: str) -> bool:
    return key.startswith(SHARE_PREFIX) and key != SHARE_PREFIX


def _share(label: str, text: str) -> GenericResource:
    try:
        share = parse_reservation(label.removeprefix(SHARE_PREFIX), text)
    except InvalidArgument:
        share = None
    if share is None or not share.thousandths:
        raise InvalidArgument(
            f"{label}: expected a share from 0.001 to 0.999, not {shown(text)}",
            hint="reserve whole units as a generic resource",
        )
    return share


def _with(
    spec: ServiceSpec, generic: Iterable[GenericResource], labels: dict[str, str]
) -> ServiceSpec:
    reserved = ("task", "resources", "reservations", "generic")
    return with_values(spec, {reserved: tuple(generic), ("labels",): labels})
