"""The phrases that mark a service's warning as a likely mistake of its author."""

from enum import StrEnum


class Mistake(StrEnum):
    """A client receives warnings only as text, so these phrases must not change."""

    NO_PROGRAM = "has nothing to run"
    FAILED_SPEC = "was rolled back to a spec that has failed before"
    ALREADY_GOOD = "already has the last spec that is known to have worked"
    REPLACED = "was replaced by a later change"
    SKIPPED_NODES = "has not completed on nodes that were lost, drained or excluded"
    KEPT_FOR_JOB = "was kept for a job that has not started"
