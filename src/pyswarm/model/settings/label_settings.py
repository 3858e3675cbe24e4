"""Service settings that Docker lacks, which are stored as labels of the service.

As a result, the docker CLI, stack files and every other client can set and show them. In Python
each setting also has a keyword.

A setting was an ordinary label before the format that introduced it, so a stored service may have
any text there. The functions that read stored specs therefore tolerate unreadable values.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

import attrs

from pyswarm._base.seconds import parse_duration
from pyswarm._base.spelling import closest_match
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.labels import NAMESPACE, Labels
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE, check_budget
from pyswarm.model.settings.grants import GRANTS_LABEL, parse_grants
from pyswarm.model.settings.policies import MAX_REPLICAS_PER, POLICY_LABELS, parse_policy
from pyswarm.model.settings.results import RESULT_LIMIT, check_result_limit
from pyswarm.model.settings.schedule import Schedule, parse_schedule
from pyswarm.model.settings.shares import shares_as_labels, shares_from_labels
from pyswarm.model.specs import (
    GlobalJob,
    ReplicatedJob,
    ServiceSpec,
    concurrency,
    total_completions,
)
from pyswarm.model.states import RestartCondition

PAUSE_AFTER = "pyswarm.update.pause-after"
"""The number of slots after which an update waits until somebody resumes it or rolls it back."""

DIGITS_MAX = 9  # the maximum digits in a number of slots; no service has a billion
SCHEDULE = "pyswarm.schedule"  # when a job runs: a cron expression
TIMEZONE = "pyswarm.schedule.timezone"
OVERLAP = "pyswarm.schedule.overlap"
"""What happens if a run is due while the previous run has not ended."""

TIME_LIMIT = "pyswarm.time-limit"  # how long each task of a job may run
REMOVE_AFTER = "pyswarm.remove-after"  # how long a job is kept after its run has ended
RETRY_EXIT_CODES = "pyswarm.retry-exit-codes"
"""The only exit codes after which a job's task is repeated, separated by commas, or ``none``."""

AFFECTS_HEALTH = "pyswarm.affects-health"  # with "false", the swarm's health ignores the service
JOB_SETTINGS = (REMOVE_AFTER, RETRY_EXIT_CODES, AFFECTS_HEALTH)

EXIT_CODE_MAX = 2**32 - 1  # on Windows; other systems end at 255

PROXY_LABEL = "pyswarm.proxy_protocol"
"""With ``v2``, the service's tasks get the client's address by the PROXY protocol."""

HOST_PROXY_LABEL = "pyswarm.proxy_protocol.host"
"""The same for ports in ``host`` mode. It is a container label, so a change replaces the tasks."""

OVERLAPS = ("skip", "replace", "allow")

SETTINGS = (
    *(PAUSE_AFTER, MAX_UNAVAILABLE, *POLICY_LABELS),
    *(SCHEDULE, TIMEZONE, OVERLAP, TIME_LIMIT, RESULT_LIMIT, *JOB_SETTINGS),
)
"""All labels that are settings, except those that begin with ``MAX_REPLICAS_PER``."""

_JOBS = (ReplicatedJob, GlobalJob)
_FAMILIES = (
    *("pyswarm.update.", "pyswarm.scheduling.", "pyswarm.max-", "pyswarm.max_"),
    *(SCHEDULE, f"{GRANTS_LABEL}."),
)
"""Labels with these prefixes are settings: an unknown label among them is rejected, since it is a
typo that would have no effect."""


def fields_from_labels(spec: ServiceSpec) -> ServiceSpec:
    """Return ``spec`` with fields in place of the labels that are only a notation for them, in
    Docker's formats: shares of resources, and grants. Raises ``InvalidArgument``."""
    spec = shares_from_labels(spec)
    if GRANTS_LABEL not in spec.labels:
        return spec
    task = attrs.evolve(spec.task, grants=parse_grants(spec.labels[GRANTS_LABEL]))
    labels = {key: text for key, text in spec.labels.items() if key != GRANTS_LABEL}
    return attrs.evolve(spec, task=task, labels=labels)


def fields_as_labels(spec: ServiceSpec) -> ServiceSpec:
    """The inverse of :func:`fields_from_labels`."""
    spec = shares_as_labels(spec)
    if spec.task.grants is None:
        return spec
    labels = {**spec.labels, GRANTS_LABEL: str(spec.task.grants)}
    return attrs.evolve(spec, task=attrs.evolve(spec.task, grants=None), labels=labels)


def own_settings(labels: Labels) -> dict[str, str]:
    """Return the ``labels`` that are settings."""
    return {key: text for key, text in labels.items() if _is_setting(key)}


def _is_setting(name: str) -> bool:
    return name in SETTINGS or name.startswith(MAX_REPLICAS_PER)


def pause_after(spec: ServiceSpec) -> int:
    """Return the number of slots after which an update pauses; 0 if it does not. Unreadable strings
    count as 0."""
    text = spec.labels.get(PAUSE_AFTER, "")
    is_number = text.isascii() and text.isdecimal() and len(text) <= DIGITS_MAX
    return int(text) if is_number else 0


def schedule_of(spec: ServiceSpec) -> Schedule | None:
    """Return the job's schedule; None for a job that runs as soon as it is created."""
    if SCHEDULE not in spec.labels or not isinstance(spec.mode, _JOBS):
        return None
    return Schedule(spec.labels[SCHEDULE], spec.labels.get(TIMEZONE, "UTC"))


def overlap_of(spec: ServiceSpec) -> str:
    """Return ``skip``, ``replace`` or ``allow``."""
    return spec.labels.get(OVERLAP, OVERLAPS[0])


def duration_label(duration: float | str | timedelta) -> str:
    """Return the label for a duration. Raises ``InvalidArgument``."""
    seconds = parse_duration(duration)
    return duration if isinstance(duration, str) else f"{seconds:f}".rstrip("0").rstrip(".") + "s"


def duration_of(labels: Labels, name: str) -> float:
    """Return the duration in a label, in seconds. It is 0 if it is missing or unreadable."""
    try:
        return max(parse_duration(labels[name]), 0.0) if name in labels else 0.0
    except InvalidArgument:
        return 0.0


def exit_codes_label(codes: Iterable[int]) -> str:
    """Return the label for ``retry_exit_codes``. Raises ``InvalidArgument``."""
    if isinstance(codes, Iterable) and not isinstance(codes, str | bytes):
        codes = list(codes)
        if all(isinstance(code, int) and not isinstance(code, bool) for code in codes):
            return ",".join(str(int(code)) for code in sorted(dict.fromkeys(codes))) or "none"
    raise InvalidArgument(f"expected a list of exit codes such as [75], not {shown(codes)}")


def parse_exit_codes(text: str) -> tuple[int, ...]:
    """The inverse of :func:`exit_codes_label`. Raises ``InvalidArgument``."""
    words = [] if text == "none" else [word.strip() for word in text.split(",")]
    is_number = all(word.isascii() and word.isdecimal() and len(word) <= 10 for word in words)
    if not is_number or not all(0 < int(word) <= EXIT_CODE_MAX for word in words):
        raise InvalidArgument(
            f"{RETRY_EXIT_CODES}: expected exit codes other than 0, such as 75,137, or none, "
            f"not {shown(text)}"
        )
    return tuple(map(int, words))


def may_retry(labels: Labels, exit_code: int) -> bool:
    """Return whether a job's labels allow a task with this exit code to be repeated."""
    try:
        text = labels.get(RETRY_EXIT_CODES)
        return text is None or exit_code in parse_exit_codes(text)
    except InvalidArgument:  # it was stored before format 11
        return True


def affects_health(spec: ServiceSpec) -> bool:
    """Return whether the service's problems are problems of the swarm."""
    return spec.labels.get(AFFECTS_HEALTH) != "false"


def check_settings(spec: ServiceSpec) -> None:
    """Raise ``InvalidArgument`` for a setting with a wrong name, value or kind of service."""
    known = sorted((*SETTINGS, GRANTS_LABEL, f"{MAX_REPLICAS_PER}LABEL"))
    for name in spec.labels:
        if name.startswith(_FAMILIES) and not _is_setting(name):
            near = closest_match(name, known, cutoff=0.0)[0]
            raise InvalidArgument(f"there is no setting {name}", hint=f"did you mean {near}?")
    if spec.labels:
        parse_policy(spec)
        check_budget(spec)
    if PAUSE_AFTER in spec.labels:
        if isinstance(spec.mode, _JOBS):
            raise InvalidArgument(f"{PAUSE_AFTER}: a job has no rolling update")
        if not pause_after(spec):
            label = spec.labels[PAUSE_AFTER]
            raise InvalidArgument(
                f"{PAUSE_AFTER}: expected a number of slots, at least 1, not {label!r}"
            )
    if any(name in spec.labels for name in (SCHEDULE, TIMEZONE, OVERLAP)):
        _check_schedule(spec)
    if spec.labels:
        _check_job_settings(spec)
        check_result_limit(spec)


def _check_job_settings(spec: ServiceSpec) -> None:
    labels, policy = spec.labels, spec.task.restart
    for name in (TIME_LIMIT, REMOVE_AFTER, RETRY_EXIT_CODES):
        if name in labels and not isinstance(spec.mode, _JOBS):
            setting = "a time limit" if name == TIME_LIMIT else "this setting"
            raise InvalidArgument(
                f"{name}: only jobs have {setting}",
                hint="the mode must be replicated-job or global-job",
            )
    for name in (TIME_LIMIT, REMOVE_AFTER):
        if name in labels and not duration_of(labels, name):
            raise InvalidArgument(f"{name}: expected a duration such as 1h, not {labels[name]!r}")
    if (flag := labels.get(AFFECTS_HEALTH, "true")) not in ("true", "false"):
        raise InvalidArgument(f"{AFFECTS_HEALTH}: expected true or false, not {shown(flag)}")
    is_never_restarted = policy is not None and policy.condition is RestartCondition.NONE
    if parse_exit_codes(labels.get(RETRY_EXIT_CODES, "none")) and is_never_restarted:
        raise InvalidArgument(
            f"{RETRY_EXIT_CODES}: the restart condition none repeats no task",
            hint="use the restart condition on-failure",
        )
    if REMOVE_AFTER in labels and SCHEDULE in labels:
        raise InvalidArgument(
            f"{REMOVE_AFTER}: a scheduled job must stay for its next run",
            hint="leave the setting out; the job keeps only its last five runs",
        )
    if REMOVE_AFTER in labels and NAMESPACE in labels:
        raise InvalidArgument(
            f"{REMOVE_AFTER}: a stack's job must stay, or the next deployment would run it again",
            hint="leave the setting out, or create the job outside the stack",
        )


def _check_schedule(spec: ServiceSpec) -> None:
    if SCHEDULE not in spec.labels:
        raise InvalidArgument(f"{TIMEZONE} and {OVERLAP} require a schedule, but none is set")
    if not isinstance(spec.mode, _JOBS):
        raise InvalidArgument(
            f"{SCHEDULE}: only jobs run on a schedule",
            hint="the mode must be replicated-job or global-job",
        )
    parse_schedule(spec.labels[SCHEDULE], spec.labels.get(TIMEZONE, "UTC"))
    if (overlap := overlap_of(spec)) not in OVERLAPS:
        raise InvalidArgument(f"{OVERLAP}: expected {', '.join(OVERLAPS)}, not {overlap!r}")
    mode = spec.mode
    in_batches = isinstance(mode, ReplicatedJob) and concurrency(mode) < total_completions(mode)
    if overlap == "allow" and in_batches:
        raise InvalidArgument(
            f"{OVERLAP}: runs can overlap only if all tasks of a run start together",
            hint="leave max_concurrent out, or set it to the number of replicas",
        )
