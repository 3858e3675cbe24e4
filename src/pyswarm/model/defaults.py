"""Swarm's defaults for values that a spec omits. Times are in seconds."""

from __future__ import annotations

from pyswarm.model.specs import RestartPolicy, UpdateConfig

RESTART_DELAY = 5.0
RESTART_DELAYS = (5, 7, 10, 14, 20, 28, 40, 57, 80, 113, 160, 226, 300)
"""The restart delays after a task's first, second and later failures. They double with every second
failure. Swarm always waits 5 s."""
STOP_GRACE_PERIOD = 10.0
UPDATE_MONITOR = 30.0  # SwarmKit's updater uses this, although `docker inspect` shows 5 s
ROLLBACK_MONITOR = 5.0
UPDATE_TRIAL = 3.0  # how long the first new process must run before an update replaces more slots
OLD_TASK_TIMEOUT = 60.0  # how long a new task waits for the old task beyond its grace period
TASK_HISTORY = 5  # tasks kept for each slot
DATA_PATH_PORT = 4789
HEARTBEAT_PERIOD = 5.0

RESTART = RestartPolicy(delay=RESTART_DELAY)
UPDATE = UpdateConfig(monitor=UPDATE_MONITOR)
ROLLBACK = UpdateConfig(monitor=ROLLBACK_MONITOR)


def restart_delay(policy: RestartPolicy | None, failures: int = 1) -> float:
    """Return the seconds between the end of a task and the start of its successor, after this many
    failures in a row."""
    if policy is not None and policy.delay is not None:
        return policy.delay
    return float(RESTART_DELAYS[min(max(failures, 1), len(RESTART_DELAYS)) - 1])


def stop_grace_period(period: float | None) -> float:
    """Return the seconds from the stop signal to the kill."""
    return STOP_GRACE_PERIOD if period is None else period


def heartbeat_period(period: float) -> float:
    """Return the seconds between two heartbeats of an agent; 0 means the default."""
    return period or HEARTBEAT_PERIOD


def monitor(config: UpdateConfig | None, *, rollback: bool = False) -> float:
    """Return the seconds during which an updated task's failure counts; 0 means the default."""
    if config is not None and config.monitor:
        return config.monitor
    return ROLLBACK_MONITOR if rollback else UPDATE_MONITOR
