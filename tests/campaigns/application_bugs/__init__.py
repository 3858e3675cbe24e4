"""Small applications with the bugs of real deployments, which a user's test under random faults
must find. ``PYTHONPATH=tests python -m campaigns.application_bugs`` measures how often it does."""

import asyncio

from campaigns.application_bugs.applications import APPLICATIONS, Violation
from pyswarm.testing import LocalSwarm, VirtualEventLoop

__all__ = ["APPLICATIONS", "violation"]


def violation(name, seed, *, has_bug, seconds=60):
    """Run an application under random faults, and return what went wrong, or None."""

    async def main():
        application = APPLICATIONS[name](has_bug)
        async with LocalSwarm(3, 0, seed=seed) as swarm:
            await application.prepare(await swarm.leader())
            await swarm.run_on_managers(application.run)
            await swarm.advance(seconds, faults=True)
            await application.check(await swarm.leader())
        application.check_after_shutdown()
        assert application.steps, "the application has done nothing, which proves nothing"

    found = None
    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        try:
            runner.run(main())
        except* Violation as group:
            found = repr(group)
    return found
