"""The phrases that mark a service's warning as a likely mistake of its author."""

from enum import StrEnum


class Mistake(StrEnum):
    """A client receives warnings only as text, so these phrases must not change."""

    NO_PROGRAM = "has nothing to run"
    LOST_PROGRAM = "has lost its image or command"
    NANOSECONDS = "durations are seconds, not nanoseconds"
    NANO_CPUS = "the unit is CPUs, not nano-CPUs"
