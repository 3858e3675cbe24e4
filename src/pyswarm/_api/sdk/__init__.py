"""Internal: the public API behind :class:`pyswarm.Cluster`.

Start with ``backends`` (the ways to reach a swarm), ``operations`` (how a call gets there) and
``handles``. The other modules each implement one collection (``services``, ``tasks`` …) or one
group of ``Cluster`` methods. The names below are the private ones that ``Cluster`` needs, and those
that earlier releases offered. Each is imported on first use, so a program loads only what it uses.

The main modules, by subject:

- Calls and handles: ``operations``, ``handles``, ``streams``, ``sync``, ``options``.
- Services and jobs: ``services``, ``tasks``, ``jobs``, ``convergence``, ``update_status``,
  ``scaling``, ``logs``, ``addresses``.
- Stacks, secrets and configs: ``stacks``, ``deployment``, ``sources``, ``payloads``, ``rotation``.
- Objects: ``objects``, ``object_requests``, ``object_cache``, ``object_files``, ``holds``,
  ``transactions``.
- Work under a lease: ``locks``, ``singletons``, ``partitions``, ``controllers``, ``callbacks``,
  ``leased_command``.
- Nodes and the swarm: ``swarm``, ``nodes``, ``rebalancing``, ``networks``, ``authority``,
  ``autolock``, ``credentials``, ``rescue``.
- Observation: ``status``, ``health``, ``health_checks``, ``health_queries``, ``events``,
  ``dashboard``.
"""

from typing import TYPE_CHECKING

from pyswarm._base.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm._api.sdk import (
        authority as authority,
        controller_watches as controller_watches,
        controllers as controllers,
        events as events,
        health_checks as health_checks,
        health_queries as health_queries,
        holds as holds,
        jobs as jobs,
        locks as locks,
        resolution as resolution,
        scaling as scaling,
        singletons as singletons,
        swarm as swarm,
    )
    from pyswarm._api.sdk.addresses import address as address
    from pyswarm._api.sdk.autolock import (
        rotate_unlock_key as rotate_unlock_key,
        unlock_key as unlock_key,
    )
    from pyswarm._api.sdk.backends.child.supervisor import ProcessSupervisor as ProcessSupervisor
    from pyswarm._api.sdk.backends.local import constructors as constructors
    from pyswarm._api.sdk.backends.local.member import Member as Member
    from pyswarm._api.sdk.backends.local.startup import (
        Wait as Wait,
        at_once as at_once,
        entered as entered,
        running as running,
        until_joined as until_joined,
        until_ready as until_ready,
    )
    from pyswarm._api.sdk.events import (
        After as After,
        Event as Event,
        EventKind as EventKind,
        Position as Position,
    )
    from pyswarm._api.sdk.networks import NetworkHandle as NetworkHandle, Networks as Networks
    from pyswarm._api.sdk.nodes import NodeHandle as NodeHandle, Nodes as Nodes
    from pyswarm._api.sdk.object_requests import ObjectRequests as ObjectRequests
    from pyswarm._api.sdk.rebalancing import rebalance as rebalance
    from pyswarm._api.sdk.rescue import recover as recover
    from pyswarm._api.sdk.services import ServiceHandle as ServiceHandle, Services as Services
    from pyswarm._api.sdk.status import ManagerState as ManagerState, Status as Status
    from pyswarm._api.sdk.swarm import (
        check as check,
        explain as explain,
        join_token as join_token,
        leave as leave,
        own_node as own_node,
        plan as plan,
        rotate_join_token as rotate_join_token,
        swarm_object as swarm_object,
        update as update,
        wait_ready as wait_ready,
    )
    from pyswarm._api.sdk.tasks import TaskHandle as TaskHandle, Tasks as Tasks
    from pyswarm._api.sdk.transactions import transaction as transaction
    from pyswarm._core.node.convergence_results import (
        Blocked as Blocked,
        Converged as Converged,
        Failed as Failed,
        Outcome as Outcome,
        Progress as Progress,
    )
    from pyswarm._core.node.whatif import (
        AddService as AddService,
        ChangeService as ChangeService,
        Drain as Drain,
        Hypothesis as Hypothesis,
        Lose as Lose,
        Rebalance as Rebalance,
        Remove as Remove,
        Scale as Scale,
        WhatIf as WhatIf,
        hypotheses as hypotheses,
    )
    from pyswarm._core.orchestrator.autoscale import Rule as Rule
    from pyswarm._io.ioutil.asyncio_host import run_in_asyncio as run_in_asyncio
    from pyswarm._runtime.bootstrap import (
        Prepare as Prepare,
        Settings as Settings,
        StateDir as StateDir,
        checked_token as checked_token,
        init_swarm as init_swarm,
        join as join,
        new_swarm as new_swarm,
        remotes as remotes,
        reopen as reopen,
        reopen_or_found as reopen_or_found,
        settings as settings,
    )
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm._io.ioutil.asyncio_host": "run_in_asyncio",
            "pyswarm._core.node.convergence_results": "Blocked Converged Failed Outcome Progress",
            "pyswarm._core.node.whatif": """
                AddService ChangeService Drain Hypothesis Lose Rebalance Remove Scale WhatIf
                hypotheses
            """,
            "pyswarm._core.orchestrator.autoscale": "Rule",
            "pyswarm._runtime.bootstrap": """
                Prepare Settings StateDir checked_token init_swarm join new_swarm remotes reopen
                reopen_or_found settings
            """,
            "pyswarm._api.sdk": """
                authority controller_watches controllers events health_checks health_queries holds
                jobs locks resolution scaling singletons swarm
            """,
            "pyswarm._api.sdk.addresses": "address",
            "pyswarm._api.sdk.autolock": "rotate_unlock_key unlock_key",
            "pyswarm._api.sdk.backends.child.supervisor": "ProcessSupervisor",
            "pyswarm._api.sdk.backends.local": "constructors",
            "pyswarm._api.sdk.backends.local.member": "Member",
            "pyswarm._api.sdk.backends.local.startup": """
                Wait at_once entered running until_joined until_ready
            """,
            "pyswarm._api.sdk.events": "After Event EventKind Position",
            "pyswarm._api.sdk.networks": "NetworkHandle Networks",
            "pyswarm._api.sdk.nodes": "NodeHandle Nodes",
            "pyswarm._api.sdk.object_requests": "ObjectRequests",
            "pyswarm._api.sdk.rebalancing": "rebalance",
            "pyswarm._api.sdk.rescue": "recover",
            "pyswarm._api.sdk.services": "ServiceHandle Services",
            "pyswarm._api.sdk.status": "ManagerState Status",
            "pyswarm._api.sdk.swarm": """
                check explain join_token leave own_node plan rotate_join_token swarm_object update
                wait_ready
            """,
            "pyswarm._api.sdk.tasks": "TaskHandle Tasks",
            "pyswarm._api.sdk.transactions": "transaction",
        },
    )
