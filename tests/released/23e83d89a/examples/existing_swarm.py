"""Inspect an existing Docker swarm: report its problems, and which nodes it could afford to lose.

    python examples/existing_swarm.py [ADDRESS]

ADDRESS is passed to ``Cluster.connect``; the default is the engine that the docker CLI uses. The
engine must be a manager. The swarm is not modified.
"""

from __future__ import annotations

import asyncio
import sys

from pyswarm import Cluster


async def main(address: str = "docker") -> None:
    async with Cluster.connect(address) as swarm:
        for service in await swarm.services.list():
            progress = await service.progress()
            print(f"{service.name}: {progress}")
            if progress.done < progress.wanted:
                for explanation in await swarm.explain(service):
                    if explanation.reason:
                        print(f"  {explanation}")
        for node in await swarm.nodes.list():
            plan = await swarm.plan(lose=node.id)
            moved, lost = len(plan.placement.assignments), len(plan.unmet)
            print(f"without {node.name}: {moved} tasks would move, {lost} would find no node")
        for violation in await swarm.check():
            print(violation)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
