"""The table for one service."""

import inspect
from contextlib import suppress

import trio

from campaigns.update_table.world import REPLICAS
from pyswarm import DeadlineExceeded, FailedPrecondition, NotConverged

AUTOMATIC = {"update_failure_action": "rollback"}
SLOW = {"update_delay": 3, "rollback_delay": 3}
CANARY = {"pause_after": 1, **SLOW}

# The service's options, the steps into the state (releases, methods and seconds), and its status.
STATES = {
    "idle": (AUTOMATIC, [], None),
    "updating": (AUTOMATIC | SLOW, ["v2", 4], "updating"),
    "doomed": (AUTOMATIC, ["bad2", 0.3], "updating"),
    "doomed-to-pause": ({}, ["bad2", 0.3], "updating"),
    "monitoring": (AUTOMATIC | {"update_parallelism": 0}, ["bad2", 0.3], "updating"),
    "canary": (CANARY, ["v2", 1], "updating"),
    "held": (CANARY, ["v2", 15], "paused"),
    "approved": (CANARY, ["v2", 15, "resume", 1], "updating"),
    "failed": ({}, ["bad2", 5], "paused"),
    "completed": (AUTOMATIC, ["v2", 15], "completed"),
    "rolling-back": (AUTOMATIC | SLOW | {"update_parallelism": 3}, ["bad2", 3], "rollback_started"),
    "rollback-failed": (SLOW, ["bad1", 5, "bad2", 5, "rollback", 8], "rollback_paused"),
    "rolled-back": (AUTOMATIC, ["bad2", 15], "rollback_completed"),
}


async def run(world, state, actions):
    options, steps, status = STATES[state]
    services, release = world.cluster.services, "v1"
    web = await services.create(
        "web", image="app", env={"V": release}, replicas=REPLICAS, secrets=["key"],
        update_monitor=8, restart_delay=5, **options,
    )  # fmt: skip
    await trio.sleep(10)
    for step in steps:
        if not isinstance(step, str):
            await trio.sleep(step)
        elif step in ("resume", "rollback"):
            await getattr(web, step)()
        else:
            await web.update(env={"V": (release := step)})
    assert str(getattr((await web.refresh()).update_status, "state", None)) == str(status)
    own = release
    for action in actions:
        other = await services.get("web")
        with suppress(FailedPrecondition):
            if action in ("good", "broken"):
                release = world.next_release("v" if action == "good" else "bad")
            if action in ("good", "broken", "same"):
                await other.update(env={"V": release})
            elif action == "rollback":
                await other.rollback()
            else:
                await world.act(action, "web")
        await trio.sleep(0.6)
    await world.settle()
    outcome = world.outcome()
    judge(world, state, set(actions), release)
    if own.startswith("bad") and world.working:
        await web.refresh()
        with suppress(NotConverged, DeadlineExceeded):
            await web.wait_converged(timeout=1, check=True)
            is_told = world.is_crashing or "replaced" in str(web.warnings)
            world.require(is_told, "the check passes for a release that is gone")
    needs_way_out = world.is_crashing or len(world.working) != 1
    if needs_way_out and "last_good" in inspect.signature(web.rollback).parameters:
        await web.scale(REPLICAS)
        await web.rollback(last_good=True)
        await web.wait_converged(timeout=60, monitored=True, check=False)
        world.require([*world.working.values()] == [REPLICAS], "last_good is no way out")
    return outcome


def judge(world, state, actions, release):
    options, working = STATES[state][0], world.working
    if "zero" not in actions and state != "monitoring":
        world.require(working, "no replica works")
    if "rollback" in actions:
        return
    if "update_failure_action" in options:
        is_whole = working.total() == world.replicas and len(working) <= 1
        world.require(is_whole, "the automatic rollback does not end on a working spec")
    keeps_template = actions.isdisjoint({"good", "broken", "rotate"})
    is_approved = state == "approved" or (state == "held" and "resume" in actions)
    if release.startswith("v") and (
        "pause_after" not in options or (is_approved and keeps_template)
    ):
        world.require(working[release] == world.replicas, "a good release does not complete")
    if state in ("canary", "held") and actions.isdisjoint({"resume", "zero"}) and keeps_template:
        world.require(working["v2"] == 1, "the canary does not wait")
