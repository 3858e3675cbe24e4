"""Resources that nodes offer and tasks reserve: nano-CPUs, bytes, and generic resources."""

from __future__ import annotations

import attrs

from pyswarm.model.value import Spec, since

NANO = 1_000_000_000  # Nano-CPUs in one CPU
UNIT = 1000  # Thousandths in one unit of a generic resource


@attrs.frozen(weakref_slot=False, repr=False)
class GenericResource(Spec):
    """A number of units of a kind (``count``), named units of it (``names``), or a share of one
    unit (``thousandths``). A share that is assigned to a task has its unit in ``names``."""

    kind: str
    count: int = 0
    names: tuple[str, ...] = ()
    thousandths: int = attrs.field(default=0, metadata=since(4))
    numbered: tuple[str, ...] = attrs.field(default=(), eq=False, metadata=since(4))
    """Which of a node's counted units ("0", "1" and so on) a task's ``count`` stands for. Counted
    units are interchangeable, so comparisons ignore this."""

    @property
    def amount(self) -> int:
        """The whole amount, in thousandths of a unit."""
        return self.thousandths or UNIT * (self.count or len(self.names))


@attrs.frozen(weakref_slot=False, repr=False)
class Resources(Spec):
    """Amounts of nano-CPUs, memory in bytes, and generic resources in order of kind."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    generic: tuple[GenericResource, ...] = ()


@attrs.frozen(weakref_slot=False, repr=False)
class Limits(Spec):
    """The most that a task may use; 0 means no limit. The scheduler ignores limits."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0


@attrs.frozen(weakref_slot=False, repr=False)
class ResourceRequirements(Spec):
    """Limits and reservations of a task. The scheduler counts reservations only."""

    limits: Limits = Limits()
    reservations: Resources = Resources()
    swap_bytes: int | None = None
    memory_swappiness: int | None = None


@attrs.frozen(weakref_slot=False, repr=False)
class Platform(Spec):
    """Operating system and architecture (``arm/v7`` with a variant). In a spec, empty means any."""

    os: str = ""
    architecture: str = ""
