"""The limits on what users may ask for; ``docs/reference/limits.md`` lists them.

Each limit lies far above real use. It turns a typo or a runaway program into a quick
``InvalidArgument``, instead of a manager that runs out of memory or stalls.

Limits apply to requests only, never to stored data. An object that an earlier release stored above
a limit can still be updated, as long as the update does not move it further above that limit. The
exception is the size of a spec, which may grow, since nearly every update changes it.

The capacities that callers share, such as connections and queues, are :class:`Limit` objects too.
Each is defined beside the code that enforces it, which calls :meth:`Limit.reached`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import attrs

from pyswarm.errors import InvalidArgument, ResourceExhausted
from pyswarm.model.objects import NodeDescription, TaskStatus
from pyswarm.model.specs import (
    ContainerSpec,
    NetworkSpec,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    SwarmSpec,
    concurrency,
    total_completions,
)
from pyswarm.model.wire import packed

KIB, MIB = 1024, 1024 * 1024

LIMIT_REACHED = "limit.reached"
"""A node counts every such event, and logs one a minute for each limit."""

Observe = Callable[[str, str, dict[str, Any]], None]
"""Takes the name, the level and the fields of a log event."""


@attrs.frozen
class Limit:
    """The ``maximum`` of a quantity. ``hint`` says what to do instead of exceeding it."""

    quantity: str
    maximum: int
    hint: str = ""

    @property
    def details(self) -> dict[str, Any]:
        """The details of an error about this limit."""
        return {"limit": self.quantity, "maximum": self.maximum}

    def reached(self, observe: Observe) -> None:
        """Report that this limit has delayed, refused or displaced something."""
        observe("limit.reached", "warning", {**self.details, "hint": self.hint})

    def exhausted(self, subject: object) -> ResourceExhausted:
        """Return the error for a caller whom ``subject``, such as a node, has no capacity for."""
        return ResourceExhausted(
            f"{subject} has reached the limit of {self.maximum} {self.quantity}",
            hint=self.hint,
            details=self.details,
        )

    def check(self, amount: float, stored: float = 0) -> None:
        """Raise ``InvalidArgument`` if ``amount`` exceeds both the limit and the stored amount."""
        if amount > self.maximum and amount > stored:
            raise self.error(amount)

    def check_length(self, items: object) -> None:
        """Check the length of a list or dict, before any time is spent on converting its items."""
        if isinstance(items, (list, tuple, dict)):
            self.check(len(items))

    def error(self, amount: float, cls: type[InvalidArgument] = InvalidArgument) -> InvalidArgument:
        """Return the error for an ``amount`` above the limit."""
        return cls(
            f"too many {self.quantity}: {amount:.0f} is above the limit of {self.maximum}",
            hint=self.hint or f"use at most {self.maximum}",
            details=self.details,
        )


SPEC_BYTES = Limit("bytes in a spec", 2 * MIB, "pass large data in configs, secrets or volumes")
"""Docker's own limit is 1.5 MB. An update writes the new and the previous spec into one entry."""

REQUEST_BYTES = Limit("bytes in one request", 7 * MIB, "make the change in several smaller steps")
"""Applies to the request and to what it writes. A request is part of one log entry of 8 MiB."""

READS = Limit("reads in one transaction", 256, "read many objects with one list()")
"""Each read checks all earlier ones."""
STEPS = Limit("steps in one request", 20_000, "split the stack into several stacks")
"""A step is one operation of an atomic batch, such as a stack deployment. Other requests wait while
the steps of one request are decided."""

OBJECT_BYTES = Limit("bytes in the spec of an object", MIB, "keep large data outside the swarm")
"""Every manager keeps every object in memory, and each update writes the whole spec to the log."""

STATUS_BYTES = Limit("bytes in the status of an object", 64 * KIB, "return a summary")
"""A status is rewritten far more often than a spec."""

CODE_BYTES = Limit("bytes of code", 32 * MIB, "name only your packages, or build an image")
"""Before compression. Every manager keeps all code in memory, and in each snapshot."""

NAME_CHARACTERS = Limit("characters in the name of an object", 255)

LABELS = Limit("labels", 20_000)
"""Each label is validated separately, which takes longer than its bytes suggest."""

REPLICAS = Limit("replicas", 100_000)
"""Every replica is a task in the memory of every manager, whether or not a node can run it."""

COMPLETIONS = Limit("completions of a job", 1_000_000)
"""The completed tasks of a job stay in the store."""

PORTS = Limit("published ports", 16_384, "publish fewer ports, or use the host network")
"""The size of the dynamic port range, all of which a media relay may publish. Every node opens a
socket for each port."""

# Each of these items is checked within the request's turn, and set up for every task.
VARIABLES = Limit("environment variables", 20_000)
TEMPLATES = Limit("templates", 256)  # each takes about 2 ms to compile
TEMPLATE_ACTIONS = Limit("template actions", 4096)
MOUNTS = Limit("mounts", 4096)
FILES = Limit("secrets and configs of a service", 4096)
NETWORKS = Limit("networks of a service", 1024)
SUBNETS = Limit("subnets of a network", 1024)

# The scheduler checks these against every node, and builds one level of a tree per preference.
CONSTRAINTS = Limit("placement constraints", 1024)
CONSTRAINT_CHARACTERS = Limit("characters in placement constraints", 64 * KIB)
PREFERENCES = Limit("placement preferences", 64)
PLATFORMS = Limit("platforms", 1024)

# Every task stores its own copy of these.
ALIAS_CHARACTERS = Limit("characters in network aliases", 64 * KIB)
LOG_DRIVER_BYTES = Limit("bytes in log driver options", 64 * KIB)

OUTPUT_BYTES_MAX = 16 * MIB
"""The result of a ``run`` or ``call`` keeps at most this many bytes from the end of each stream."""

KEEP_OUTPUT = "pyswarm.keep-output"  # the label that marks the service of a ``run`` or ``call``

LOCKS = Limit("holders and waiters of locks", 100_000, "use fewer locks at the same time")
"""Each holder or waiter writes to the log four times per ``ttl``."""
LOCK_QUEUE = Limit("callers of one lock", 4096, "let the tasks of a process share one lease")
"""Each request about a lock reads its whole queue."""
PARTITIONS = Limit("partitions", 16_384, "let each partition stand for several keys or shards")
"""A holder's partitions are written to the log whenever one of them moves."""
LOCK_NAME_CHARACTERS = Limit("characters in a lock's name", 255)
LOCK_SECONDS = Limit("seconds in a lock's ttl", 86_400, "a lease is renewed, so it can be short")
"""Nobody can take the lock of a dead holder for this long."""

OBJECT_SECONDS = Limit(
    "seconds in an object's ttl", 3650 * 86_400, "pass a duration rather than a point in time"
)
"""Ten years exceed any real duration, and are less than any current timestamp."""

CREDENTIALS = Limit("credentials", 10_000, "give services grants, in place of a credential each")

CERTIFICATE_SECONDS = Limit("seconds of certificate validity", 1000 * 365 * 86_400)
"""A thousand years: the dates in a certificate end with the year 9999."""

STATUS_CHARACTERS_MAX = 16 * KIB
"""A longer error or message of a task is truncated. Every manager stores it."""


def size_of(value: Any) -> int:
    """Return the number of bytes that a value of the model takes in the log or in a message.

    Raises ``InvalidArgument`` if it contains a string that cannot be encoded as UTF-8.
    """
    try:
        return len(packed(value))
    except UnicodeEncodeError as error:
        raise invalid_string(error) from None


def invalid_string(error: UnicodeEncodeError) -> InvalidArgument:
    """Return the error for a string that is not valid Unicode. The string may be a secret, so the
    error only names the character, and the rest is erased from ``error``, its future context."""
    character = error.object[error.start]
    error.object, error.start, error.end = character, 0, 1
    error.args = (error.encoding, character, 0, 1, error.reason)
    return InvalidArgument(
        f"a string contains the lone surrogate U+{ord(character):04X}, "
        "which cannot be encoded as UTF-8",
        hint="it was probably read from bytes that are not UTF-8; decode them with their encoding",
    )


def recorded_names(names: Iterable[str]) -> tuple[str, ...]:
    """Return the names that a rotated secret or config remembers: the first and last 50, since a
    program most likely has the name with which it was written or the one that it last read."""
    unique = tuple(dict.fromkeys(names))
    return (*unique[:50], *unique[50:][-50:])


def truncated(text: str, length: int) -> str:
    """Return at most ``length`` characters of ``text``, with invalid characters escaped. The middle
    is cut out, because a traceback has its cause at the end."""
    if not text.isascii():
        text = text.encode(errors="backslashreplace").decode()
    if len(text) <= length:
        return text
    half = (length - 1) // 2
    return f"{text[:half]}…{text[-half:]}"


def storable(status: TaskStatus) -> TaskStatus:
    """Return a task's status with an error and a message that every manager can store."""
    err = truncated(status.err, STATUS_CHARACTERS_MAX)
    message = truncated(status.message, STATUS_CHARACTERS_MAX)
    if err == status.err and message == status.message:
        return status
    return attrs.evolve(status, err=err, message=message)


_KEYWORD_LIMITS = {
    "labels": LABELS,
    "container_labels": LABELS,
    "ports": PORTS,
    "env": VARIABLES,
    "mounts": MOUNTS,
    "secrets": FILES,
    "configs": FILES,
    "networks": NETWORKS,
    "constraints": CONSTRAINTS,
    "preferences": PREFERENCES,
    "platforms": PLATFORMS,
}


def check_keywords(options: Mapping[str, object]) -> None:
    """Raise ``InvalidArgument`` if a list among the keywords of a new service is too long."""
    for keyword, argument in options.items():
        if keyword in _KEYWORD_LIMITS:
            _KEYWORD_LIMITS[keyword].check_length(argument)


def check_ttl(seconds: float) -> None:
    """Raise ``InvalidArgument`` unless an object can have this time to live."""
    if not seconds > 0:
        raise InvalidArgument(f"an object's ttl must be more than 0 s, not {seconds:g}")
    OBJECT_SECONDS.check(seconds)


def check_spec(spec: Any, stored: Any = None) -> None:
    """Raise ``InvalidArgument`` if a spec of any kind exceeds a limit.

    ``stored`` is the spec that it replaces, if any.
    """
    _check_size(stored, _minimum_size(spec))  # refuses a huge spec without encoding it
    for limit, amount in _amounts(spec):
        if amount > limit.maximum:
            limit.check(amount, dict(_amounts(stored)).get(limit, 0))
    _check_size(stored, size_of(spec))


def _check_size(stored: Any, size: int) -> None:
    # Nearly every update changes the size, so a spec that is already too large may also grow.
    if size > SPEC_BYTES.maximum and (stored is None or size_of(stored) <= SPEC_BYTES.maximum):
        raise SPEC_BYTES.error(size)


def _minimum_size(spec: Any) -> int:
    """Return the number of characters in the fields that users usually put large data into."""
    size = sum(map(len, getattr(spec, "labels", {}).values()))
    if isinstance(spec, ServiceSpec) and (container := spec.task.container) is not None:
        size += sum(map(len, container.env + container.command + container.args))
    return size


def _amounts(spec: Any) -> Iterator[tuple[Limit, float]]:
    yield LABELS, max(len(getattr(spec, "labels", ())), _inner_labels(spec))
    if isinstance(spec, ServiceSpec):
        yield from _service_amounts(spec)
    elif isinstance(spec, NetworkSpec):
        yield SUBNETS, len(spec.ipam.configs)
    elif isinstance(spec, SwarmSpec):
        yield CERTIFICATE_SECONDS, spec.ca.node_cert_expiry
        if spec.default_log_driver is not None:
            yield LOG_DRIVER_BYTES, size_of(spec.default_log_driver)


def _inner_labels(spec: Any) -> int:
    if isinstance(spec, NodeDescription):
        return len(spec.engine_labels)
    container = spec.task.container if isinstance(spec, ServiceSpec) else None
    return 0 if container is None else len(container.labels)


def _service_amounts(spec: ServiceSpec) -> Iterator[tuple[Limit, float]]:
    mode, task, placement = spec.mode, spec.task, spec.task.placement
    if isinstance(mode, Replicated):
        yield REPLICAS, mode.replicas
    elif isinstance(mode, ReplicatedJob):
        total = total_completions(mode)
        yield REPLICAS, min(concurrency(mode), total)
        yield COMPLETIONS, total
    if spec.endpoint is not None:
        yield PORTS, len(spec.endpoint.ports)
    if task.networks:
        yield NETWORKS, len(task.networks)
        yield ALIAS_CHARACTERS, sum(len(" ".join(config.aliases)) for config in task.networks)
    if task.log_driver is not None:
        yield LOG_DRIVER_BYTES, size_of(task.log_driver)
    yield CONSTRAINTS, len(placement.constraints)
    yield CONSTRAINT_CHARACTERS, sum(map(len, placement.constraints))
    yield PREFERENCES, len(placement.preferences)
    yield PLATFORMS, len(placement.platforms)
    if task.container is not None:
        yield from _container_amounts(task.container)


def _container_amounts(container: ContainerSpec) -> Iterator[tuple[Limit, float]]:
    yield VARIABLES, len(container.env)
    yield MOUNTS, len(container.mounts)
    yield FILES, len(container.secrets) + len(container.configs)
    fields = [container.hostname, *container.env]
    for mount in container.mounts:
        fields += (mount.source, mount.target)
        if mount.volume is not None:
            fields += (*mount.volume.labels.values(), *mount.volume.driver_options.values())
    templates = [text for text in fields if "{{" in text]
    yield TEMPLATE_ACTIONS, sum(text.count("{{") for text in templates)
    yield TEMPLATES, len(dict.fromkeys(templates))


def kept_output_bytes(labels: Mapping[str, str]) -> int:
    """Return how much of each stream a node keeps for the tasks of a service with these labels, or
    0 if both streams share the usual log."""
    return OUTPUT_BYTES_MAX if KEEP_OUTPUT in labels else 0
