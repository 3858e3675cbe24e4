"""A running node's structured log events, and its metrics.

Every event goes to the standard logger ``pyswarm.node``, with its name and fields in the message
and as ``extra`` (``event``, ``node``, ``fields``), so the host's logging configuration applies. The
list of events is in docs/reference/metrics.md. An :class:`Observer` gets the same events and may
count or time them; the default one keeps plain numbers that ``cluster.status()`` shows.
"""

import json
import logging
from collections import Counter
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from math import inf
from typing import Any, Protocol

import trio

from pyswarm._base.exports import exported_by
from pyswarm._io.failures.tracebacks import callback_traceback
from pyswarm.model.rules.limits import Observe
from pyswarm.model.strings import printable, printable_document

logger: logging.Logger = logging.getLogger("pyswarm.node")

error_listeners: list[Callable[[str, BaseException], bool]] = []
"""How a ``LocalSwarm`` learns of failed assertions, whatever the level of the logger. The latest
listener is asked first, in any thread, and returns whether the node is its own."""

# The tracebacks of these events begin at the application's function.
_CALLBACK_EVENTS = ("callback.", "controller.", "singleton.", "autoscale")

LIMIT_LOG_EVERY_S = 60.0  # a limit can be reached thousands of times a second

_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
    "critical": logging.CRITICAL,
}


@exported_by("pyswarm")
class Observer(Protocol):
    """Receives events for metrics or traces. Runs in the node's loop, so it must not wait."""

    def event(self, name: str, fields: Mapping[str, object]) -> None:
        """Receive an event (the names are in docs/reference/metrics.md)."""
        ...

    def count(self, name: str, value: float = 1.0) -> None:
        """Add ``value`` to a counter."""
        ...

    def observe(self, name: str, value: float) -> None:
        """Record a measured value, in the unit that the name ends with (``_s``, ``_bytes``)."""
        ...


class SafeObserver:
    """Protects the node from errors of the program's observer: they are logged, the first one with
    its traceback, and the node continues."""

    def __init__(self, observer: Observer, node: str) -> None:
        self._observer = observer
        self._node = node
        self._has_failed = False

    def event(self, name: str, fields: Mapping[str, object]) -> None:
        self._call_observer("event", name, fields)

    def count(self, name: str, value: float = 1.0) -> None:
        self._call_observer("count", name, value)

    def observe(self, name: str, value: float) -> None:
        self._call_observer("observe", name, value)

    def _call_observer(self, method: str, *arguments: object) -> None:
        try:
            getattr(self._observer, method)(*arguments)
        except Exception as error:
            level, exc = ("debug", None) if self._has_failed else ("error", error)
            self._has_failed = True
            fields = {"method": method, "error": repr(error), "exc": exc}
            log_event(self._node, "observer.failed", level, fields)


class Counters:
    """The default observer: counters, and count and sum of measured values."""

    def __init__(self) -> None:
        self.values: dict[str, float] = {}

    def event(self, name: str, fields: Mapping[str, object]) -> None:
        self.count(f"events.{name}")

    def count(self, name: str, value: float = 1.0) -> None:
        self.values[name] = self.values.get(name, 0.0) + value

    def observe(self, name: str, value: float) -> None:
        self.count(f"{name}.count")
        self.count(f"{name}.sum", value)


class ReachedLimits:
    """Counts how often each limit was reached, and decides when to log it."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._logged_at: dict[str, float] = {}

    def note(self, fields: Mapping[str, Any], now: float) -> bool:
        """Count an event ``limit.reached``, and return whether to log it."""
        quantity = fields["limit"]
        self.counts[quantity] += 1
        is_due = now - self._logged_at.get(quantity, -inf) >= LIMIT_LOG_EVERY_S
        if is_due:
            self._logged_at[quantity] = now
        return is_due


class ObservingNode(Protocol):
    def observe(self, event: str, level: str, fields: dict[str, Any]) -> None:
        """Log an event, and pass it to the node's observer."""


def limit_observer(name: str, find_node: Callable[[], ObservingNode | None]) -> Observe:
    """Return where a server reports its limits: to the node of its process while there is one, and
    otherwise only to the log."""
    limits = ReachedLimits()

    def observe(event: str, level: str, fields: dict[str, Any]) -> None:
        if (node := find_node()) is not None:
            node.observe(event, level, fields)
        elif limits.note(fields, trio.current_time()):
            log_event(name, event, level, fields)

    return observe


@exported_by("pyswarm")
class JsonFormatter(logging.Formatter):
    """Formats each record as one line with a JSON object, in which an event's fields keep their
    names.

    Each line has ``time``, ``level`` and ``logger``, and either ``event`` and ``node`` or a
    ``message``. A traceback is in ``exception``. A field whose name is already taken gets an
    underscore, as in ``time_`` and ``node_``. The events have the fields below, which are also in a
    log record's ``fields``. An event omits those that do not apply.

    * ``address.foreign``: ``addr``, ``hint``
    * ``autoscale.contradicted``: ``service``, ``replicas``, ``wanted``, ``hint``
    * ``autoscale.failed``: ``service``, ``error``, ``count``
    * ``autoscale.scaled``: ``service``, ``before``, ``after``, ``reason``
    * ``autoscale.waiting``: ``service``, ``reason``, ``unmeasured``, ``running``
    * ``backup.empty``: ``location``
    * ``backup.failing``, ``backup.gap``, ``backup.not-flushed``, ``backup.repairing``,
      ``backup.revived``, ``backup.waiting``,
      ``clock.wrong``, ``control.ended``, ``events.lost``, ``external-ca.unused``,
      ``form.founding``, ``root.replaced``, ``volume.left-behind``: ``reason``
    * ``backup.recovered``, ``control.failed``, ``daemon.stopped``, ``disk.recovered``,
      ``node.recovering``: none
    * ``backup.restored``: ``version``, ``time``
    * ``backup.superseded``: ``reason``, ``hint``
    * ``callback.failed``: ``callback``, ``error``
    * ``callback.overdue``: ``callback``, ``cancelled_s``
    * ``callback.slow``: ``callback``, ``running_s``
    * ``certificate.late``: ``error``, ``failures``
    * ``certificate.problem``: ``code``, ``reason``
    * ``client.connected``, ``session.found``: ``addr``
    * ``command.lingering``: ``lock``, ``command``, ``pids``, ``reason``
    * ``controller.failed``: ``kind``, ``object``, ``error``, ``count``
    * ``controller.outranked``: ``singleton``
    * ``controller.slow``: ``kind``, ``object``, ``running_s``
    * ``controller.watch-failed``: ``watch``, ``error``
    * ``daemon.ready``: ``state``, ``control``, ``engine``, ``web``
    * ``daemon.signal-ignored``, ``daemon.stops``: ``signal``
    * ``daemon.unnotified``, ``host.problem``, ``network.problem``: ``problem``
    * ``describe.failed``, ``health.failed``, ``keys.failed``, ``member.failed``, ``node.failed``,
      ``peer.disk-lost``, ``request.failed``, ``transport.failed``, ``turn.failed``: ``error``
    * ``disk.failed``: ``error``, ``final``
    * ``disk.repaired``, ``host.repaired``: ``what``
    * ``fleet.small_memory``: ``name``, ``hint``
    * ``form.foreign-peer``, ``form.waiting``: ``peers``, ``reason``
    * ``form.joining``: ``peers``
    * ``form.removed``, ``replica.rejoined``: ``replica``
    * ``form.set-aside``: ``reason``, ``kept``
    * ``ipam.failed``: ``driver``, ``network``, ``error``
    * ``join.advertise-ignored``: ``addr``, ``why``
    * ``leader.elected``: ``term``
    * ``leader.resigned``: ``term``, ``reason``
    * ``limit.reached``: ``limit``, ``maximum``, ``hint``
    * ``lock.lost``: ``lock``, ``token``, ``outer``
    * ``lock.may-overlap``: ``lock``, ``reason``
    * ``log.compacted``: ``index``, ``size_bytes``
    * ``loop.late``: ``late_s``, ``hint``
    * ``manager.extra-voter``: ``unreachable``
    * ``manager.replaced``: ``old``, ``new``
    * ``networks.failed``: ``error``, ``hint``
    * ``networks.reach``: ``lost``, ``nodes``
    * ``node.began``: ``node_id``, ``addr``
    * ``node.ended``: ``reason``, ``error``
    * ``object.resumed``: ``kind``, ``id``, ``name``
    * ``object.set-aside``: ``kind``, ``id``, ``name``, ``error``
    * ``object.unread``: ``object``, ``reason``
    * ``observer.failed``: ``method``, ``error``
    * ``partitions.assigned``: ``singleton``, ``held``
    * ``peer.refused``: ``addr``, ``node``, ``reason``, ``error``, ``hint``, ``address``
    * ``plugin.failed``: ``plugin``, ``error``
    * ``plugins.missing``, ``plugins.removed``: ``plugins``
    * ``port.taken``: ``port``, ``service``, ``error``, ``hint``
    * ``problem.began``: ``code``, ``subject``, ``severity``, ``reason``, ``count``
    * ``problem.ended``: ``code``, ``subject``, ``duration_s``, ``count``
    * ``process.ended``: ``pid``, ``reason``
    * ``process.failed``, ``shared.takeover-failed``: ``error``, ``retry_s``
    * ``process.replaced``: ``pid``
    * ``process.started``: ``pid``, ``restart``
    * ``replica.refused``: ``replica``, ``addr``, ``reason``, ``hint``
    * ``replica.removed``, ``voter.added``, ``voter.removed``: ``replica``, ``name``
    * ``seat.left``, ``seat.taken``: ``member``
    * ``session.missing``: ``seconds``, ``addrs``, ``reason``, ``hint``
    * ``shared.serving``: ``pid``, ``takeover``
    * ``singleton.failed``: ``singleton``, ``error``, ``retry_s``, ``partition``, ``count``
    * ``singleton.simulated``: ``singleton``, ``command``
    * ``singleton.standby``, ``singleton.stopped``: ``singleton``, ``reason``, ``hint``
    * ``singleton.started``: ``singleton``, ``token``
    * ``snapshot.failed``: ``index``, ``error``
    * ``state.differs``: ``version``
    * ``state.fetched``: ``index``, ``peer``
    * ``state.missing``: ``index``, ``needs``
    * ``state.not-fetched``, ``tls.failed``: ``peer``, ``error``
    * ``state.not-sent``: ``error``, ``peer``
    * ``state.withheld``: ``hint``, ``peer``
    * ``task.command``: ``task``, ``program``, ``caller``
    * ``watch.resynchronized``: ``kind``
    * ``watch.waiting``: ``kind``, ``reason``
    """

    def format(self, record: logging.LogRecord) -> str:
        """Return the line."""
        event, fields = getattr(record, "event", ""), getattr(record, "fields", {})
        entry: dict[str, Any] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(),
            "level": record.levelname.lower(),
            "logger": record.name,
        }
        if event:
            entry |= {"event": event, "node": getattr(record, "node", "")}
            entry |= {f"{key}_" if key in entry else key: value for key, value in fields.items()}
        else:
            entry["message"] = record.getMessage()
        if record.exc_info:
            entry["exception"] = self.formatException(record.exc_info)
        elif record.exc_text:  # the record comes from the node's own process
            entry["exception"] = record.exc_text
        return printable_document(json.dumps(entry, default=str, ensure_ascii=False))


def _field_text(key: str, value: object) -> str:
    """Format a field for an event's message. A ``time`` is in seconds since the epoch."""
    if key == "time" and isinstance(value, int | float):
        return datetime.fromtimestamp(value, UTC).isoformat(timespec="seconds")
    return f"{value}"


def announce_error(node: str, error: BaseException) -> None:
    """Tell the :data:`error_listeners` about an exception that ``node`` has caught and survives."""
    for listener in error_listeners[::-1]:
        if listener(node, error):
            return


def log_event(node: str, event: str, level: str, fields: Mapping[str, Any]) -> None:
    """Write one event to the standard logger. The field ``exc`` adds an exception's traceback."""
    if (error := fields.get("exc")) is not None:
        announce_error(node, error)
    number = _LEVELS[level]
    if logger.isEnabledFor(number):
        plain = {key: value for key, value in fields.items() if key != "exc"}
        text = " ".join(f"{key}={_field_text(key, value)}" for key, value in plain.items())
        exc_info: Any = error
        if isinstance(error, BaseException) and event.startswith(_CALLBACK_EVENTS):
            exc_info = type(error), error, callback_traceback(error)
        logger.log(
            number,
            "%s node=%s %s",
            event,
            printable(node),
            printable(text),
            exc_info=exc_info,
            extra={"event": event, "node": node, "fields": plain},
        )
