"""The resource usage of a container, in the form that ``docker stats`` reads.

For percentages the client needs two samples: it divides the container's CPU usage between them by
the host's CPU usage. Values that pyswarm does not measure (traffic, disks, caches) are missing or
null, as in Docker on kernels that do not report them.
"""

from typing import Any

from pyswarm._core.docker_api.host_info import HostInfo
from pyswarm._core.docker_api.local import Container, UsageSample
from pyswarm._core.docker_api.rendering import ZERO_TIME, format_time, nanoseconds

_BLOCK_IO_FIELDS = (
    *("io_service_bytes_recursive", "io_serviced_recursive", "io_queue_recursive"),
    *("io_service_time_recursive", "io_wait_time_recursive", "io_merged_recursive"),
    *("io_time_recursive", "sectors_recursive"),
)


def show_usage(
    container: Container, facts: HostInfo, before: UsageSample | None, now: UsageSample | None
) -> dict[str, Any]:
    """Return one item of the stream. If ``now`` is None, the container is not running, and all
    values are zero."""
    spec = container.task.spec
    limit = spec.resources.limits.memory_bytes or facts.memory
    pids = spec.resources.limits.pids or container.spec.pids_limit
    processes = (
        {} if now is None else {"current": now.processes, **({"limit": pids} if pids else {})}
    )
    memory = {} if now is None else {"usage": now.memory_bytes, "stats": {}, "limit": limit}
    return {
        "read": ZERO_TIME if now is None else format_time(now.at),
        "preread": ZERO_TIME if before is None else format_time(before.at),
        "pids_stats": processes,
        "blkio_stats": dict.fromkeys(_BLOCK_IO_FIELDS),
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": _cpu(now, facts),
        "precpu_stats": _cpu(before, facts),
        "memory_stats": memory,
        "name": "/" + container.task.name,
        "id": container.id,
    }


def _cpu(sample: UsageSample | None, host_info: HostInfo) -> dict[str, Any]:
    used = 0 if sample is None else nanoseconds(sample.cpu_seconds)
    host = {}
    if sample is not None:
        host = {
            "system_cpu_usage": nanoseconds(sample.host_cpu_seconds),
            "online_cpus": host_info.cpus,
        }
    return {
        "cpu_usage": {"total_usage": used, "usage_in_kernelmode": 0, "usage_in_usermode": used},
        **host,
        "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
    }
