"""The table for an ordered stack. Each release comes from a pipeline that undoes it on failure."""

import inspect
import json
from contextlib import suppress

import trio

from campaigns.update_table.world import REPLICAS
from pyswarm import FailedPrecondition, NotConverged
from pyswarm.compose import load_stack

# The release of the first pipeline, and for how many seconds it has run.
STATES = {
    "stack-migrating": ("v2", 1),
    "stack-updating": ("v2", 7),
    "stack-bad-migration": ("sql2", 1),
    "stack-bad-deferred": ("bad2", 1),
    "stack-bad-updating": ("bad2", 6.5),
    "stack-undone": ("bad2", 12),
}


def shop(release, **more):
    """Return a stack of a migration, an application, and more applications with these settings."""
    migrate = {"image": "migrate", "environment": {"V": release}}
    app = migrate | {
        "image": "app",
        "secrets": ["key"],
        "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        "deploy": {
            "replicas": REPLICAS,
            "update_config": {"monitor": "8s"},
            "restart_policy": {"delay": "5s"},
        },
    }
    others = {name: app | {"deploy": settings} for name, settings in more.items()}
    services = {"migrate": migrate, "app": app, **others}
    data = json.dumps({"services": services, "secrets": {"key": {"external": True}}}).encode()
    return load_stack("shop", ["/shop.yml"], env={}, read=lambda _: data)


async def pipeline(world, release, task_status):
    """Do what `pyswarm stack deploy --ordered --rollback-on-failure` does."""
    stack = await world.cluster.stacks.deploy("shop", shop(release), ordered=True)
    task_status.started()
    try:
        await stack.wait_converged(monitored=True, check=True)
    except NotConverged:
        is_known = "only_own" in inspect.signature(stack.rollback).parameters
        with suppress(FailedPrecondition):
            await stack.rollback(**({"only_own": True} if is_known else {}))
    else:
        is_true = {*world.running.values()} <= {release} or "replaced" in str(stack.warnings)
        world.require(is_true, "a pipeline reports success for a release that does not run")


async def run(world, state, actions):
    release, seconds = STATES[state]
    stack = await world.cluster.stacks.deploy("shop", shop("v1"), ordered=True)
    await trio.sleep(16)
    await world.nursery.start(pipeline, world, release)
    await trio.sleep(seconds)
    for action in actions:
        with suppress(FailedPrecondition):
            if action in ("good", "broken"):
                release = world.next_release("v" if action == "good" else "bad")
            if action in ("good", "broken", "same"):
                await world.nursery.start(pipeline, world, release)
            elif action == "rollback":
                await stack.rollback()
            else:
                await world.act(action, "shop_app")
        await trio.sleep(0.6)
    await world.settle()
    judge(world, set(actions), release)
    return world.outcome()


def judge(world, actions, release):
    if "zero" not in actions:
        world.require(world.working, "no replica works")
    if "rollback" in actions:
        return
    if "resume" not in actions:
        started = {release for _, release in world.starts}
        world.require(started <= world.migrated, "a release starts without its migration")
    if release.startswith("v") and "drain" not in actions:  # a drain may end the migration
        world.require({*world.working} <= {release}, "a good release does not complete")
    if "zero" not in actions:  # a release without replicas passes its pipeline
        world.require(not world.is_crashing, "a rejected release stays deployed")
