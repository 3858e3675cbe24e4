"""A node's status as Prometheus metrics.

Where Docker's engine has a metric of swarm mode, the name, the type and the labels are the same, so
existing dashboards work. All other metrics begin with ``pyswarm_``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import attrs
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from pyswarm._api.sdk.admin.health_checks import (
    Contents,
    assess,
    contents_of,
    listed_contents,
    listed_objects,
)
from pyswarm._api.sdk.admin.raft_status import LogStatus
from pyswarm._api.sdk.admin.status import Status
from pyswarm._api.sdk.backends.protocols import NodeBackend, has_node, require, with_timeout
from pyswarm._api.sdk.data.controllers import Controller, ControllerMetrics
from pyswarm._base.durations import Durations, Histogram
from pyswarm._core.orchestrator.diagnosis import UNHEALTHY_STATES
from pyswarm._core.orchestrator.task import may_hold_node
from pyswarm._core.store.view import View
from pyswarm._io.host.disk_space import FIGURES
from pyswarm._io.loops import ASK_TIMEOUT_S
from pyswarm.errors import Cancelled, DeadlineExceeded, Unavailable
from pyswarm.model import NodeState, Role, TaskState
from pyswarm.model.resources import UNIT
from pyswarm.model.rules.problems import Finding
from pyswarm.model.settings.label_settings import SCHEDULE
from pyswarm.scheduler.matching.shape import generic_needs
from pyswarm.scheduler.matching.units import units_of

if TYPE_CHECKING:
    from pyswarm import Cluster

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_NODE_HEALTHY = "pyswarm_node_healthy", "Whether this node has a session and no fault."
_NODE_READY = "pyswarm_node_ready", "Whether this manager can serve requests."


@attrs.define(eq=False, repr=False)
class StatusCollector(Collector):
    """Collects the metrics of one node at each scrape. ``get_status`` returns the node's status,
    and ``read`` returns the swarm's objects, or None on a worker. ``controllers`` are the
    controllers of this process."""

    _get_status: Callable[[], Status]
    _read: Callable[[], Contents | None] = lambda: None
    _controllers: Sequence[Controller] = ()

    def describe(self) -> Iterable[Metric]:
        """Return every metric that a node may have, without samples. A registry needs them to
        answer requests by name, and to refuse a second collector with the same names.

        They come from a blank manager, since the node may change its role or be unreachable.
        """
        times = Durations().histogram()
        status = _blank(
            Status,
            role=Role.MANAGER,
            managers=(),
            state_quota=1,
            nodes={},
            tasks={},
            objects=dict.fromkeys(("network", "secret", "config"), 0),
            times={key: times for _, key, _ in _TIMES},
            log=_blank(LogStatus, disk=times, followers=()),
        )
        families = (
            *metrics_of(status, Contents()),
            *_controller_metrics(()),
        )
        return [Metric(family.name, family.documentation, family.type) for family in families]

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics. A node that has stopped or does not answer is only reported
        as down, because an exception would fail the application's whole scrape."""
        try:
            status, contents = self._get_status(), self._read()
        except Cancelled, DeadlineExceeded, Unavailable:
            yield _gauge(*_NODE_HEALTHY, 0)
            yield _gauge(*_NODE_READY, 0)
            return
        yield from metrics_of(status, contents)
        if controllers := [controller.metrics for controller in [*self._controllers]]:
            yield from _controller_metrics(controllers)


def _blank(cls: Any, **fields: object) -> Any:
    """Return an instance of an attrs class with 0 in each required field that is not given."""
    required = (field.name for field in attrs.fields(cls) if field.default is attrs.NOTHING)
    return cls(**{**dict.fromkeys(required, 0), **fields})


def collector(cluster: Cluster) -> StatusCollector:
    """See ``cluster.collector``."""
    backend, controllers = cluster._backend, cluster._controllers
    require(backend, "collector")
    if has_node(backend):
        get_status = partial(backend.loop.ask, backend.current_status)
        return StatusCollector(get_status, partial(_read_contents, backend), controllers)

    async def fetch() -> Contents | None:
        return await fetch_contents(cluster, await cluster.status())

    return StatusCollector(
        lambda: backend.loop.call(with_timeout, cluster.status, ASK_TIMEOUT_S),
        lambda: backend.loop.call(with_timeout, fetch, ASK_TIMEOUT_S),
        controllers,
    )


def _read_contents(backend: NodeBackend) -> Contents | None:
    """Read a node's store in the scraping thread; return None on a worker."""

    def open_view() -> tuple[View, float] | None:
        return (View(backend.store), backend.cluster_time()) if backend.is_manager else None

    if (opened := backend.loop.ask(open_view)) is None:
        return None
    with opened[0]:
        return contents_of(*opened)


async def fetch_contents(cluster: Cluster, status: Status) -> Contents | None:
    """Return the contents for the metrics over any kind of connection; None on a worker."""
    if not cluster._backend.is_limited:
        return await listed_contents(cluster, status)
    contents = await listed_objects(cluster)
    # Only health() tells a credential about all objects and locks. It hides their names, so a
    # number keeps the problems apart.
    codes = [problem.code for problem in (await cluster.health()).problems]
    stuck = [Finding("object-stuck", str(number)) for number in range(codes.count("object-stuck"))]
    work = [
        Finding(code, str(number)) for number, code in enumerate(codes) if code.startswith("work-")
    ]
    return attrs.evolve(contents, stuck_objects=stuck, work_problems=work)


def exposition(
    status: Status, contents: Contents | None = None, controllers: Sequence[Controller] = ()
) -> bytes:
    """Return a node's metrics in Prometheus' text format."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(StatusCollector(lambda: status, lambda: contents, controllers))
    return generate_latest(registry)


def metrics_of(status: Status, contents: Contents | None = None) -> Iterator[Metric]:
    """Yield the metrics of a node."""
    info = {"swarm_id": status.swarm_id, "node_id": status.node_id}
    is_manager = status.role is Role.MANAGER
    yield _gauge("swarm_node_info", "Information about this node of the swarm.", 1, info)
    yield _gauge("swarm_node_manager", "Whether this node is a manager.", is_manager)
    yield _gauge(
        "pyswarm_node_session", "Whether this node has a session with a manager.",
        status.has_session,
    )  # fmt: skip
    yield _gauge(
        "pyswarm_loop_lag_seconds", "How late the event loop woke this node recently.", status.lag_s
    )
    is_healthy = status.has_session and not status.problem
    yield _gauge(*_NODE_HEALTHY, is_healthy)
    text = "Time until a certificate of this node expires."
    left = GaugeMetricFamily("pyswarm_certificate_left_seconds", text, labels=("certificate",))
    for kind, seconds in status.certificates_left_s.items():
        left.add_metric((kind,), seconds)
    yield left
    for figure in FIGURES:
        text = f"The {figure.replace('_', ' ')} on the disk of a directory of this node."
        gauge = GaugeMetricFamily(f"pyswarm_disk_{figure}", text, labels=("directory",))
        for purpose, figures in status.disks.items():
            gauge.add_metric((purpose,), figures[figure])
        yield gauge
    text = "How often a limit of this node has delayed or refused a caller."
    reached = CounterMetricFamily("pyswarm_limit_reached", text, labels=("limit",))
    for quantity, count in status.limits_reached.items():
        reached.add_metric((quantity,), count)
    yield reached
    if status.backup_lag_s is not None:
        text = "Age of the oldest write that the backup lacks."
        yield _gauge("pyswarm_backup_lag_seconds", text, status.backup_lag_s)
    if status.backup_failures is not None:
        text = "Failed attempts to write the backup."
        yield CounterMetricFamily("pyswarm_backup_failures", text, status.backup_failures)
    if is_manager:
        yield from _manager_metrics(status)
    if contents is not None:
        yield from _health_metrics(status, contents)
        yield from _device_metrics(contents if status.leader_id else Contents())
    if status.log is not None:
        yield from _log_metrics(status.log)


def _health_metrics(status: Status, contents: Contents) -> Iterator[Metric]:
    """Yield the results of ``cluster.health()``. Without a leader, the state of services is
    unknown, so they have no samples."""
    healthy, running, wanted = (
        GaugeMetricFamily(f"pyswarm_service_{name}", text, labels=("service",))
        for name, text in (
            ("healthy", "Whether the service has its tasks and is not failing."),
            ("tasks_running", "Tasks of the service that are known to run."),
            ("tasks_wanted", "Tasks that the service should run, or a job should complete."),
        )
    )
    text = "Runs of the scheduled job that were due and did not take place."
    missed = CounterMetricFamily("pyswarm_job_missed_runs", text, labels=("service",))
    for service, _, summary, state in contents.service_reports if status.leader_id else ():
        if service.job_status is not None and SCHEDULE in service.spec.labels:
            missed.add_metric((service.spec.name,), service.job_status.missed)
        healthy.add_metric((service.spec.name,), float(state not in UNHEALTHY_STATES))
        running.add_metric((service.spec.name,), summary.running)
        wanted.add_metric((service.spec.name,), summary.wanted)
    health, stuck = assess(status, contents), len(contents.stuck_objects)
    text = "Problems that `cluster.health()` reports."
    problems = GaugeMetricFamily("pyswarm_problems", text, labels=("code", "severity"))
    for labels, count in Counter((one.code, one.severity) for one in health.problems).items():
        problems.add_metric(labels, count)
    yield problems
    yield _gauge("pyswarm_objects_stuck", "Objects that fail, hang or await a finalizer.", stuck)
    yield _gauge(*_NODE_READY, health.is_ready)
    yield _gauge(
        "pyswarm_swarm_healthy", "Whether `pyswarm status --check` passes.", health.is_healthy
    )
    yield from (healthy, running, wanted, missed)


def _device_metrics(contents: Contents) -> Iterator[Metric]:
    """Yield the generic resources of each node. Host names need not be unique, unlike ids."""
    labels = ("node_id", "node", "kind")
    offered, reserved = (
        GaugeMetricFamily(f"pyswarm_devices_{name}", text, labels=labels)
        for name, text in (
            ("offered", "Units of a generic resource that the node offers."),
            ("reserved", "Units of a generic resource that the node's tasks reserve."),
        )
    )
    taken = Counter[tuple[str, str]]()
    for task in filter(may_hold_node, contents.tasks):
        for resource in generic_needs(task.spec.resources.reservations.generic):
            taken[task.node_id, resource.kind] += resource.amount
    for node in contents.nodes:
        for kind, units in units_of(node.description.resources).items() if node.description else ():
            values = (node.id, node.hostname, kind)
            offered.add_metric(values, units.total)
            reserved.add_metric(values, taken[node.id, kind] / UNIT)
    yield from (offered, reserved)


def _manager_metrics(status: Status) -> Iterator[Metric]:
    yield _gauge("swarm_manager_leader", "Whether this manager is the leader.", status.is_leader)
    yield _by_state("swarm_manager_nodes", "Nodes by state.", NodeState, status.nodes)
    yield _by_state("swarm_manager_tasks_total", "Tasks by state.", TaskState, status.tasks)
    yield _gauge("swarm_manager_services_total", "Services of the swarm.", status.services)
    for kind, count in status.objects.items():
        name = f"swarm_manager_{kind}s_total"
        yield _gauge(name, f"{kind.capitalize()}s of the swarm.", count)
    if status.state_bytes or status.state_quota:  # Docker reports neither
        yield _gauge("pyswarm_state_bytes", "The size of the swarm's state.", status.state_bytes)
    if status.state_quota:
        text = "The size beyond which the state cannot grow."
        yield _gauge("pyswarm_state_quota_bytes", text, status.state_quota)
    for name, key, text in _TIMES:
        if key in status.times:
            yield _histogram(name, text, status.times[key])


_TIMES = (
    (
        "swarm_raft_transaction_latency_seconds",
        "transactions",
        "Time from a decision of the leader until a majority has it on disk.",
    ),
    ("swarm_raft_snapshot_latency_seconds", "snapshots", "Time to write a snapshot of the log."),
    (
        "swarm_dispatcher_scheduling_delay_seconds",
        "starts",
        "Time from a task's creation until it runs.",
    ),
    (
        "swarm_store_write_tx_latency_seconds",
        "writes",
        "Time from a request on this manager until it is applied.",
    ),
    (
        "swarm_store_read_tx_latency_seconds",
        "reads",
        "Time that reads waited until this manager knew the latest state.",
    ),
    (
        "swarm_store_batch_latency_seconds",
        "transactions",
        "Time from the leader's decision on a batch of changes until it is committed.",
    ),
    (
        "swarm_store_memory_store_lock_duration_seconds",
        "transactions",
        "Time for which a turn of the leader was in progress, so that others waited.",
    ),
)
"""For each duration: Docker's metric name, the key in ``Status.times``, and the help text. The
leader handles one batch of changes at a time, so three of Docker's durations are equal here."""


def _log_metrics(log: LogStatus) -> Iterator[Metric]:
    yield _gauge("pyswarm_raft_term", "The term of the managers' log.", log.term)
    text = "Elections that this manager began."
    yield CounterMetricFamily("pyswarm_raft_elections", text, log.elections)
    yield _gauge("pyswarm_raft_commit_index", "The last committed entry.", log.commit_index)
    yield _gauge("pyswarm_raft_applied_index", "The last applied entry.", log.applied_index)
    yield _gauge("pyswarm_disk_failed", "Whether the log cannot be written.", bool(log.disk_error))
    if log.disk is not None:
        text = "Time to write a group of log entries, with its sync."
        yield _histogram("pyswarm_disk_write_seconds", text, log.disk)
    text = "Entries that a follower lacks, as the leader sees it."
    lags = GaugeMetricFamily("pyswarm_raft_follower_lag_entries", text, labels=("node_id",))
    for follower in log.followers:
        lags.add_metric((follower.node_id,), follower.lag)
    yield lags


_CONTROLLERS = (
    (GaugeMetricFamily, "active", "is_active", "Whether this process runs the controller."),
    (GaugeMetricFamily, "queue_length", "queue_length", "Objects that wait for a call."),
    (GaugeMetricFamily, "queue_age_seconds", "oldest_age", "How long the first has waited."),
    (GaugeMetricFamily, "running_calls", "running", "Calls in progress."),
    (CounterMetricFamily, "calls", "calls", "Calls that have ended."),
    (CounterMetricFamily, "errors", "errors", "Calls that raised an exception or timed out."),
)
"""For each metric: its type, its name suffix, the field of ``ControllerMetrics``, and its help
text."""


def _controller_metrics(controllers: Sequence[ControllerMetrics]) -> Iterator[Metric]:
    # Series must be unique, so if two controllers have the same kind, the active one is reported.
    by_kind = {
        controller.kind: controller
        for controller in sorted(controllers, key=lambda metrics: metrics.is_active)
    }
    for cls, name, field, text in _CONTROLLERS:
        family = cls(f"pyswarm_controller_{name}", text, labels=("kind",))
        for kind, metrics in by_kind.items():
            family.add_metric((kind,), float(getattr(metrics, field)))
        yield family
    name, text = "pyswarm_controller_call_seconds", "Durations of calls."
    durations = HistogramMetricFamily(name, text, labels=("kind",))
    for kind, metrics in by_kind.items():
        durations.add_metric((kind,), _buckets(metrics.durations), metrics.durations.seconds)
    yield durations


def _gauge(name: str, text: str, value: float, labels: Mapping[str, str] | None = None) -> Metric:
    labels = labels or {}
    family = GaugeMetricFamily(name, text, labels=tuple(labels))
    family.add_metric(tuple(labels.values()), float(value))
    return family


def _by_state(
    name: str, text: str, states: Iterable[NodeState | TaskState], counts: Mapping[str, int]
) -> Metric:
    family = GaugeMetricFamily(name, text, labels=("state",))
    for state in states:
        family.add_metric((str(state),), counts.get(str(state), 0))
    return family


def _histogram(name: str, text: str, times: Histogram) -> Metric:
    return HistogramMetricFamily(name, text, buckets=_buckets(times), sum_value=times.seconds)


def _buckets(times: Histogram) -> list[tuple[str, float]]:
    buckets, cumulative = [], 0
    for bound, count in zip(times.bounds, times.counts, strict=True):
        cumulative += count
        buckets.append(("+Inf" if bound == float("inf") else repr(bound), float(cumulative)))
    return buckets
