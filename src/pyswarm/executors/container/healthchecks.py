"""Reads containers' health from the engine, and triggers the checks if the engine does not.

Docker schedules all checks itself. Podman leaves the timing to systemd, and without systemd (for
example in a container) no check runs: then the node triggers each check, and Podman counts the
results as usual.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import trio

from pyswarm._core.agent.executor import Exited
from pyswarm._core.agent.health import (
    INTERVAL_SECONDS,
    UNHEALTHY_CODE,
    HealthState,
    health_note,
    probe_failure,
)
from pyswarm._io.docker_client.engine import EngineClient, fields, items
from pyswarm.errors import SwarmError, Unavailable
from pyswarm.model.resources import NANO
from pyswarm.model.rules.stored_texts import UNHEALTHY_REASON

logger: logging.Logger = logging.getLogger("pyswarm.executor")

POLL_S = 2.0  # the interval between two polls of a starting container


def has_healthcheck(details: Mapping[str, Any]) -> bool:
    """Return whether a container has a health check."""
    test = items(fields(details, "Config", "Healthcheck").get("Test"))
    return bool(test) and test[0] != "NONE"


def health_of(details: Mapping[str, Any]) -> str:
    """Return ``starting``, ``healthy``, ``unhealthy``, or "" without a check."""
    status = str(fields(details, "State", "Health").get("Status") or "")
    return "" if status == "none" else status


def failure_note(details: Mapping[str, Any]) -> str:
    """Return a readable note on a container's failed checks; "" if the last one succeeded."""
    health, check = fields(details, "State", "Health"), fields(details, "Config", "Healthcheck")
    last = items(health.get("Log"))[-1:]
    if not last or not last[0].get("ExitCode"):
        return ""
    failures, retries = int(health.get("FailingStreak") or 0), int(check.get("Retries") or 0)
    reason = probe_failure(int(last[0]["ExitCode"]), str(last[0].get("Output") or ""))
    is_unhealthy = health_of(details) == "unhealthy"  # engines know more states than tasks have
    state = HealthState.UNHEALTHY if is_unhealthy else HealthState.STARTING
    return health_note(state, failures, retries, reason)


def unhealthy_exit(details: Mapping[str, Any]) -> Exited:
    """Return the exit of a task that was ended because its container was unhealthy."""
    return Exited(UNHEALTHY_CODE, UNHEALTHY_REASON, failure_note(details))


async def report_failures(
    client: EngineClient, details: Mapping[str, Any], report: Callable[[str], None]
) -> None:
    """Report how many checks of a starting container have failed. This polls, since Docker emits a
    check's event before it records the result."""
    reported = ""
    while health_of(details) == "starting":
        await trio.sleep(POLL_S)
        with suppress(SwarmError):
            details = await client.ask("GET", f"/containers/{details['Id']}/json")
        note = failure_note(details)
        if health_of(details) == "starting" and (count := note.partition(":")[0]) != reported:
            reported = count
            report(note)


async def run_checks(
    client: EngineClient, details: Mapping[str, Any], report: Callable[[], None]
) -> None:
    """Request checks until the container has ended. ``report`` is called after each."""
    container_id = str(details["Id"])
    interval = fields(details, "Config", "Healthcheck").get("Interval") or INTERVAL_SECONDS * NANO
    seen: object = None
    while True:
        await trio.sleep(interval / NANO)
        try:
            state = fields(await client.ask("GET", f"/containers/{container_id}/json"), "State")
            if not state.get("Running"):
                return
            last = items(fields(state, "Health").get("Log"))[-1:]
            if last and last != seen and seen is not None:
                seen = last  # systemd ran this check
                continue
            await client.ask("GET", f"/libpod/containers/{container_id}/healthcheck")
            state = fields(await client.ask("GET", f"/containers/{container_id}/json"), "State")
            seen = items(fields(state, "Health").get("Log"))[-1:]
            report()
        except Unavailable:
            continue  # the engine may come back
        except SwarmError as error:
            logger.info("stopped running the health checks of a container: %s", error)
            return
