"""Modules that moved since a release: their old paths import them, with a warning.

A program written against an earlier release keeps working. To move a module, add its row here.
"""

from __future__ import annotations

import sys
import warnings
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from importlib.abc import Loader

MOVED = {
    "node.custom": "node.extensions",
    "node.office": "node.leadership",
    "node.trap": "node.updateorder",
    "runtime.asyncio_host": "runtime.eventloop.asyncio_host",
    "runtime.clock": "runtime.eventloop.clock",
    "runtime.collector": "runtime.eventloop.collector",
    "runtime.company": "runtime.eventloop.concurrency",
    "runtime.disk": "runtime.storage.nodedisk",
    "runtime.drive": "runtime.driver",
    "runtime.drivers": "runtime.secretdrivers",
    "runtime.errorgroups": "runtime.eventloop.errorgroups",
    "runtime.execs": "runtime.engine.execs",
    "runtime.executors.usage": "runtime.executors.processtable",
    "runtime.executors.logoptions": "runtime.executors.logfiles",
    "runtime.facts": "runtime.engine.hostinfo",
    "runtime.following": "runtime.engine.feed",
    "runtime.front.describing": "runtime.front.startup",
    "runtime.front.entering": "runtime.front.startup",
    "runtime.front.founding": "runtime.front.bootstrap",
    "runtime.front.leaving": "runtime.front.departure",
    "runtime.front.locking": "runtime.front.autolock",
    "runtime.front.logdesk": "runtime.front.logbroker",
    "runtime.front.logstatus": "runtime.front.raftstatus",
    "runtime.front.options": "runtime.front.logs",
    "runtime.front.pinning": "runtime.registry.pinning",
    "runtime.front.places": "runtime.front.location",
    "runtime.front.position": "runtime.front.events",
    "runtime.front.replacing": "runtime.front.swarm",
    "runtime.front.updating": "runtime.front.updatestatus",
    "runtime.front.ways": "runtime.front.startup",
    "runtime.http": "runtime.engine.http",
    "runtime.images": "runtime.registry.resolver",
    "runtime.keywrap": "runtime.storage.autolock",
    "runtime.listen": "runtime.daemon.listener",
    "runtime.local": "runtime.engine.local",
    "runtime.parts": "runtime.storage.staging",
    "runtime.raftaddresses": "runtime.raftnode.addresses",
    "runtime.raftclock": "runtime.raftnode.clock",
    "runtime.raftgreeting": "runtime.raftnode.handshake",
    "runtime.raftmetrics": "runtime.raftnode.metrics",
    "runtime.raftpeers": "runtime.raftnode.peers",
    "runtime.raftrun": "runtime.raftnode.lifecycle",
    "runtime.raftsnapshots": "runtime.raftnode.snapshots",
    "runtime.raftstart": "runtime.raftnode.bootstrap",
    "runtime.rafttls": "runtime.channel",
    "runtime.rafttransport": "runtime.raftnode.transport",
    "runtime.raftwaiter": "runtime.raftnode.outcomes",
    "runtime.statemachine": "runtime.raftnode.statemachine",
    "runtime.storage.disk": "runtime.storage.writer",
    "runtime.top": "runtime.engine.local",
    "runtime.waiter": "runtime.eventloop.waiter",
    "scheduler.journal": "scheduler.changelog",
    "sim.diskcheckers": "sim.checkers.disks",
    "sim.lifecheckers": "sim.checkers.tasks",
    "sim.lives": "sim.workloads.lives",
    "sim.members": "sim.workloads.members",
    "sim.renewals": "sim.workloads.certificates",
    "sim.workload": "sim.workloads.services",
}
"""Today's module paths by the old ones, both below ``pyswarm``."""


class MovedModules:
    """A finder and loader for ``sys.meta_path``, asked when no other finds the module."""

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        """Return the spec of a moved module, ``None`` for others."""
        package, _, name = fullname.partition(".")
        if package != __package__ or name not in MOVED:
            return None
        return ModuleSpec(fullname, cast("Loader", self))

    def create_module(self, spec: ModuleSpec) -> None:
        """Let the import system create a module, which ``exec_module`` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace ``module`` with today's, which the import system then returns."""
        old = module.__name__
        new = f"{__package__}.{MOVED[old.partition('.')[2]]}"
        warnings.warn(f"{old} is now {new}: import that", DeprecationWarning, stacklevel=2)
        sys.modules[old] = import_module(new)
