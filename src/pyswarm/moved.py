"""Internal: keeps the import paths of earlier releases working.

Everything that a release offered stays importable permanently, without a warning. ``MODULES`` maps
old module paths to current ones, and ``NAMES`` lists the names that an old module had and its
current counterpart lacks. All paths are relative to ``pyswarm``.

Importing an old path creates a small module that forwards to the current one. A package that kept
its path but lost a name sets ``__getattr__ = released_names(__name__)``.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

TYPE_CHECKING = False  # importing ``typing`` would slow down every ``cluster.call``
if TYPE_CHECKING:
    from collections.abc import Callable
    from importlib.abc import Loader
    from types import CodeType

MODULES = {
    "agent.vocabulary": "agent.events",
    "api": "docker.api",
    "api.asks": "docker.api.operations",
    "api.client.looks": "docker.api.client.read_set",
    "api.client.marks": "docker.api.client.secret_digests",
    "api.containerstats": "docker.api.container_stats",
    "api.containerview": "docker.api.container_view",
    "api.convert.taskobjects": "docker.api.convert.task_objects",
    "api.facts": "docker.api.host_info",
    "api.hosting": "docker.api.host_operations",
    "api.netview": "docker.api.network_view",
    "api.patterns": "docker.api.filters",
    "api.swarmspec": "docker.api.swarm_spec",
    "arguments": "_util.arguments",
    "backoff": "_util.backoff",
    "ca.errors": "errors",
    "cli.stackverbs": "cli.stack_commands",
    "cluster_blocks": "cluster",
    "cluster_work": "cluster",
    "compose.things": "compose.resources",
    "daemon.frames": "control.frames",
    "daemon.listener": "ioutil.listener",
    "daemon.remote": "control.client",
    "daemon.tls": "ioutil.tls_server",
    "daemon.wire": "control.codec",
    "daemon.wire_classes": "control.wire_classes",
    "dispatch.networks": "dispatch.network_table",
    "docker.api.patterns": "docker.api.filters",
    "docker.swarm": "sdk.backends.docker",
    "durations": "_util.durations",
    "executors.process.import_path": "executors.process.preparation",
    "executors.process.limits": "executors.process.preparation",
    "executors.temporary": "ioutil.temporary",
    "exports": "_util.exports",
    "ioutil.operations": "sdk.operations",
    "keywords": "_util.keywords",
    "ipam.errors": "errors",
    "model.given": "model.specs",
    "model.hostports": "model.host_ports",
    "model.ownsettings": "model.label_settings",
    "model.progress": "model.objects",
    "model.stepnotes": "model.step_notes",
    "model.texts": "model.strings",
    "model.fastcopy": "model.codegen",
    "model.twins": "model.codegen",
    "network.networks": "network.topology",
    "network.plane": "network.forwarding",
    "network.proxyprotocol": "network.proxy_protocol",
    "network.reach": "network.reachability",
    "node.certified": "node.certificate_policy",
    "node.constraints": "node.services",
    "node.custom": "node.extensions",
    "node.notes": "node.explain",
    "node.office": "node.leadership",
    "node.seats": "node.membership",
    "node.stackdiff": "node.stack_diff",
    "node.stackrecord": "node.stack_record",
    "node.stackrules": "node.stack_rules",
    "node.stackundo": "node.stack_undo",
    "node.times": "node.clock",
    "node.together": "node.batch",
    "node.trap": "node.update_order",
    "node.updateorder": "node.update_order",
    "notebook": "_util.notebook",
    "orchestrator.firststart": "orchestrator.depends_on",
    "orchestrator.networks": "orchestrator.address_usage",
    "orchestrator.secrecy": "orchestrator.key_manager",
    "orchestrator.sentences": "orchestrator.event_messages",
    "orchestrator.trouble": "orchestrator.diagnosis",
    "raftnode.lifecycle": "raftnode.node",
    "raftnode.metrics": "raftnode.node",
    "raftnode.outcomes": "raftnode.node",
    "runtime.asyncio_host": "ioutil.asyncio_host",
    "runtime.channel": "ioutil.channel",
    "runtime.clock": "ioutil.clock",
    "runtime.collector": "ioutil.collector",
    "runtime.company": "ioutil.concurrency",
    "runtime.containers": "executors.container",
    "runtime.containers.addresses": "docker.client.addresses",
    "runtime.containers.client": "docker.client.engine",
    "runtime.containers.honours": "executors.container.field_support",
    "runtime.containers.logs": "docker.client.logs",
    "runtime.containers.oomkills": "executors.container.states",
    "runtime.containers.output": "docker.client.output",
    "runtime.containers.ssh": "docker.client.ssh",
    "runtime.containers.taskfiles": "executors.container.task_files",
    "runtime.custom_parts": "runtime.bootstrap",
    "runtime.daemon": "daemon",
    "runtime.daemon.life": "daemon.node_runner",
    "runtime.daemon.memory": "daemon.saved_addresses",
    "runtime.daemon.verbs": "daemon.rpc_methods",
    "runtime.disk": "runtime.node_disk",
    "runtime.dns": "dataplane.dns",
    "runtime.docker": "sdk.backends.docker",
    "runtime.docker.counterparts": "sdk.backends.docker.adapters",
    "runtime.docker.news": "sdk.backends.docker.watch",
    "runtime.docker.verbs": "sdk.backends.docker.backend",
    "runtime.drive": "runtime.driver",
    "runtime.drivers": "runtime.secret_drivers",
    "runtime.engine": "docker.server",
    "runtime.engine.http": "ioutil.httpserver",
    "runtime.errorgroups": "ioutil.errorgroups",
    "runtime.eventloop": "ioutil",
    "runtime.eventloop.lag": "ioutil.clock",
    "runtime.execs": "docker.server.execs",
    "runtime.executors": "executors",
    "runtime.executors.belonging": "executors.ownership",
    "runtime.executors.callable": "executors.function",
    "runtime.executors.capabilities": "ioutil.capabilities",
    "runtime.executors.cgroups": "executors.process.cgroups",
    "runtime.executors.execution": "executors.process.execution",
    "runtime.executors.honours": "executors.field_support",
    "runtime.executors.hostports": "dataplane.host_ports",
    "runtime.executors.launcher": "executors.process.launcher",
    "runtime.executors.lives": "executors.task_times",
    "runtime.executors.logfiles": "executors.process.logfiles",
    "runtime.executors.logoptions": "executors.process.logfiles",
    "runtime.executors.logwriter": "executors.process.logwriter",
    "runtime.executors.ownports": "dataplane.port_discovery",
    "runtime.executors.process": "executors.process.executor",
    "runtime.executors.processtable": "ioutil.process_table",
    "runtime.executors.procfs": "ioutil.procfs",
    "runtime.executors.psutiltable": "ioutil.psutil_table",
    "runtime.executors.sandbox": "executors.process.sandbox",
    "runtime.executors.supervised": "executors.process.supervised",
    "runtime.executors.supervisor": "executors.process.supervisor",
    "runtime.executors.surroundings": "executors.process.sandbox_plan",
    "runtime.executors.tasknames": "dataplane.hosts_files",
    "runtime.executors.thread": "ioutil.thread",
    "runtime.executors.usage": "ioutil.process_table",
    "runtime.executors.volumemounts": "executors.process.volume_mounts",
    "runtime.executors.volumeoptions": "executors.volume_options",
    "runtime.executors.zygote": "executors.process.zygote",
    "runtime.facts": "docker.server.hostinfo",
    "runtime.following": "docker.server.feed",
    "runtime.front": "sdk",
    "runtime.front.backup": "sdk.backends.local.backup",
    "runtime.front.bootstrap": "runtime.bootstrap",
    "runtime.front.describing": "sdk.backends.local.startup",
    "runtime.front.entering": "sdk.backends.local.startup",
    "runtime.front.fips": "runtime.fips",
    "runtime.front.founding": "runtime.bootstrap",
    "runtime.front.leaving": "sdk.backends.local.departure",
    "runtime.front.location": "runtime.location",
    "runtime.front.locking": "sdk.autolock",
    "runtime.front.logbroker": "runtime.log_broker",
    "runtime.front.logdesk": "runtime.log_broker",
    "runtime.front.logstatus": "sdk.raft_status",
    "runtime.front.loops": "ioutil.loops",
    "runtime.front.member": "sdk.backends.local.member",
    "runtime.front.options": "sdk.logs",
    "runtime.front.pinning": "sdk.pinning",
    "runtime.front.places": "runtime.location",
    "runtime.front.position": "sdk.events",
    "runtime.front.raftstatus": "sdk.raft_status",
    "runtime.front.recovery": "runtime.recovery",
    "runtime.front.replacing": "sdk.swarm",
    "runtime.front.updatestatus": "sdk.update_status",
    "runtime.front.updating": "sdk.update_status",
    "runtime.front.usage": "runtime.usage",
    "runtime.front.ways": "sdk.backends.local.startup",
    "runtime.http": "ioutil.httpserver",
    "runtime.httpclient": "ioutil.httpclient",
    "runtime.images": "docker.registry.resolver",
    "runtime.keywrap": "runtime.disk_lock",
    "runtime.listen": "ioutil.listener",
    "runtime.local": "docker.server.local",
    "runtime.mesh": "dataplane.mesh",
    "runtime.mesh.datagrams": "dataplane.mesh.udp_proxy",
    "runtime.mesh.doorways": "dataplane.mesh.loopback_proxy",
    "runtime.mesh.gate": "dataplane.mesh.tcp_proxy",
    "runtime.node_options": "sdk.node_options",
    "runtime.observe": "ioutil.observe",
    "runtime.openfiles": "ioutil.open_files",
    "runtime.overlay": "dataplane.overlay",
    "runtime.overlay.networks": "dataplane.overlay.task_networks",
    "runtime.parts": "storage.staging",
    "runtime.raftaddresses": "raftnode.addresses",
    "runtime.raftclock": "raftnode.clock",
    "runtime.raftgreeting": "raftnode.handshake",
    "runtime.raftmetrics": "raftnode.node",
    "runtime.raftnode": "raftnode",
    "runtime.raftpeers": "raftnode.peers",
    "runtime.raftrun": "raftnode.node",
    "runtime.raftsnapshots": "raftnode.snapshots",
    "runtime.raftstart": "raftnode.bootstrap",
    "runtime.rafttls": "ioutil.channel",
    "runtime.rafttransport": "raftnode.transport",
    "runtime.raftwaiter": "raftnode.node",
    "runtime.registry": "docker.registry",
    "runtime.registry.pinning": "sdk.pinning",
    "runtime.rootless": "dataplane.rootless",
    "runtime.rootless.networks": "dataplane.rootless.node_networks",
    "runtime.rootless.space": "dataplane.rootless.userns",
    "runtime.secretdrivers": "runtime.secret_drivers",
    "runtime.statemachine": "raftnode.statemachine",
    "runtime.storage": "storage",
    "runtime.storage.autolock": "runtime.disk_lock",
    "runtime.storage.disk": "storage.writer",
    "runtime.storage.nodedisk": "runtime.node_disk",
    "runtime.tls.addresses": "ioutil.addresses",
    "runtime.tls.interfaces": "ioutil.interfaces",
    "runtime.top": "docker.server.local",
    "runtime.waiter": "ioutil.waiter",
    "runtime.web": "web",
    "scheduler.journal": "scheduler.changelog",
    "sdk.admission": "sdk.backends.local.admission",
    "sdk.backends.docker.member": "sdk.backends.docker.backend",
    "sdk.backup": "sdk.backends.local.backup",
    "sdk.departure": "sdk.backends.local.departure",
    "sdk.forming": "sdk.backends.local.forming",
    "sdk.member": "sdk.backends.local.member",
    "sdk.startup": "sdk.backends.local.startup",
    "sdk.traces": "sdk.backends.local.traces",
    "secretstore.errors": "errors",
    "sim.checkers": "invariants",
    "sim.checkers.networks": "invariants.network_rules",
    "sim.checkers.services": "invariants.state",
    "sim.decisions": "sim.faults",
    "sim.diskcheckers": "invariants.disks",
    "sim.lifecheckers": "invariants.tasks",
    "sim.lives": "sim.workloads.lifecycle",
    "sim.members": "sim.workloads.members",
    "sim.renewals": "sim.workloads.certificates",
    "sim.workload": "sim.workloads.services",
    "sim.workloads.lives": "sim.workloads.lifecycle",
    "store.taskform": "store.task_codec",
    "testing.raft_checkers": "testing.raft.checkers",
    "testing.raft_cluster": "testing.raft.cluster",
    "testing.raft_copies": "testing.raft.copies",
    "testing.raft_host": "testing.raft.host",
    "testing.raft_script": "testing.raft.script",
    "testing.raft_sim": "testing.raft.sim",
    "testing.raft_text": "testing.raft.text",
    "testing.raft_world": "testing.raft.world",
}
"""Maps each old module path to its current path. A package's row also covers the modules below
it."""

NAMES = {
    "api.asks.Host": "docker.api.operations.HostOperation",
    "api.client.Look": "docker.api.client.read_set.SwarmPart",
    "api.client.MARK": "docker.api.client.secret_digests.DIGEST_LABEL",
    "api.client.NeedsAll": "docker.api.client.read_set.NeedsWholeSwarm",
    "api.client.Watched": "docker.api.client.read_set.RecordingReader",
    "api.client.comparison": "docker.api.client.calls.comparison_call",
    "api.client.in_version": "docker.api.client.versions.adapt_to_version",
    "api.client.is_marked": "docker.api.client.secret_digests.has_matching_digest",
    "api.client.refusal": "docker.api.client.refusals.error_from_response",
    "api.client.uncovered": "docker.api.client.read_set.parts_to_fetch",
    "api.convert.Said": "docker.api.convert.parts.GoStruct",
    "cli.demo.INTERRUPTED": "cli.demo.EXIT_INTERRUPTED",
    "cli.demo.PATIENCE_S": "cli.demo.STEP_TIMEOUT_S",
    "cli.demo.Story": "cli.demo.Demonstration",
    "cli.demo.note_pids": "cli.demo.collect_pids",
    "cli.demo.tell": "cli.demo.run_steps",
    "cluster.AddService": "sdk.AddService",
    "cluster.Blocked": "sdk.Blocked",
    "cluster.ChangeService": "sdk.ChangeService",
    "cluster.Converged": "sdk.Converged",
    "cluster.Daemon": "daemon_client.Daemon",
    "cluster.Drain": "sdk.Drain",
    "cluster.Event": "sdk.Event",
    "cluster.Failed": "sdk.Failed",
    "cluster.Load": "orchestrator.autoscale.Load",
    "cluster.Lose": "sdk.Lose",
    "cluster.Rebalance": "sdk.Rebalance",
    "cluster.Remove": "sdk.Remove",
    "cluster.Scale": "sdk.Scale",
    "cluster.Status": "sdk.Status",
    "cluster.WhatIf": "sdk.WhatIf",
    "cluster.by_cpu": "orchestrator.autoscale.by_cpu",
    "cluster_work.ClusterWork": "cluster.Cluster",
    "machine.Because": "machine.Reason",
    "network.Door": "network.LoopbackListener",
    "network.doors": "network.listener_rules",
    "runtime.MemoryTransport": "raftnode.MemoryTransport",
    "runtime.RaftNode": "raftnode.RaftNode",
    "runtime.Remembered": "runtime.RecoveredState",
    "runtime.SlicedStateMachine": "raftnode.SlicedStateMachine",
    "runtime.StateMachine": "raftnode.StateMachine",
    "runtime.TcpTransport": "raftnode.TcpTransport",
    "runtime.containers.EngineAddress": "docker.client.EngineAddress",
    "runtime.containers.EngineClient": "docker.client.EngineClient",
    "runtime.containers.EngineRefusal": "docker.client.EngineRefusal",
    "runtime.containers.attachments.Attachment": (
        "executors.container.attachments.ContainerAttachment"
    ),
    "runtime.containers.find_engine": "docker.client.find_engine",
    "runtime.daemon.HostVerbs": "daemon.HostMethods",
    "runtime.daemon.memory.Addresses": "daemon.saved_addresses.SavedAddresses",
    "runtime.daemon.memory.Memory": "daemon.saved_addresses.AddressFile",
    "runtime.executors.honours.Honour": "executors.field_support.Support",
    "runtime.front.backup": "sdk.swarm.backup",
    "runtime.front.events": "sdk.events.events",
    "runtime.front.found": "sdk.init_swarm",
    "runtime.front.status": "sdk.swarm.status",
    "runtime.overlay.carries_networks": "dataplane.overlay.has_overlay_networking",
    "runtime.run_raft": "raftnode.run_raft",
    "runtime.storage.nodedisk.Remembered": "runtime.RecoveredState",
    "runtime.storage.protocol.Lasting": "storage.protocol.HasStorageId",
    "runtime.web.Page": "web.Dashboard",
    "sim.checkers.check_twins": "invariants.state.check_rebuilt_reconcilers",
}
"""Maps each old name to its current name, for names that were renamed or left their module."""


def current_path(module: str) -> str | None:
    """Return the current full path of a module that moved, or None if it did not move."""
    if not module.startswith("pyswarm."):
        return None
    prefix = path = module.removeprefix("pyswarm.")
    while prefix and prefix not in MODULES:
        prefix = prefix.rpartition(".")[0]
    return f"pyswarm.{MODULES[prefix]}{path.removeprefix(prefix)}" if prefix else None


def released_names(module: str) -> Callable[[str], object]:
    """Return a module ``__getattr__`` that finds the names and submodules that ``module`` lost."""

    def lookup(name: str) -> object:
        path = f"{module}.{name}"
        if current := NAMES.get(path.removeprefix("pyswarm.")):
            home, _, attribute = f"pyswarm.{current}".rpartition(".")
            return getattr(import_module(home), attribute)
        if not name.startswith("_") and _spec_of(path) is not None:
            return import_module(path)
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return lookup


def _spec_of(old: str) -> ModuleSpec | None:
    """Return the spec of the module that replaced ``old``, if there is one."""
    if (current := current_path(old)) is None:
        return None
    from importlib.util import find_spec

    try:
        return find_spec(current)
    except ModuleNotFoundError:  # the parent is not a package
        return None


class _Forwarder(ModuleType):
    """The module at an old path. Reading and assigning attributes reach the current module."""

    def __getattr__(self, name: str) -> object:
        current = self._current()
        if name == "__all__":
            return [name for name in dir(self) if not name.startswith("_")]
        is_renamed = f"{self.__name__}.{name}".removeprefix("pyswarm.") in NAMES
        if not is_renamed and name != "__path__" and hasattr(current, name):
            attribute = getattr(current, name)
            # A submodule is reached through its old path, which knows its old names.
            if not isinstance(attribute, ModuleType) or _spec_of(f"{self.__name__}.{name}") is None:
                return attribute
        return released_names(self.__name__)(name)

    def __setattr__(self, name: str, value: object) -> None:
        if name.startswith("__"):
            super().__setattr__(name, value)
        elif not isinstance(value, _Forwarder):  # the import system binds submodules this way
            setattr(self._current(), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._current(), name)

    def __dir__(self) -> list[str]:
        current = self._current()
        paths = (f"pyswarm.{path}".rpartition(".") for path in NAMES)
        renamed = [name for module, _, name in paths if module == self.__name__]
        return sorted({*dir(current), *getattr(current, "__all__", ()), *renamed})

    def _current(self) -> ModuleType:
        return import_module(current_path(self.__name__) or self.__name__)


class MovedModules:
    """The finder and loader of old module paths, for ``sys.meta_path``."""

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        """Return the spec for an old path, and None for any other module."""
        if (current := _spec_of(fullname)) is None:
            return None
        is_package = current.submodule_search_locations is not None
        loader: Loader = self  # type: ignore[assignment]
        return ModuleSpec(fullname, loader, origin=current.origin, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Create the forwarding module."""
        return _Forwarder(spec.name)

    def exec_module(self, module: _Forwarder) -> None:
        """Import the current module now, so that its errors surface at the ``import``."""
        module._current()

    def get_code(self, fullname: str) -> CodeType:
        """Return the code that ``python -m`` runs for an old path."""
        run = f"import runpy; runpy.run_module({current_path(fullname)!r}, None, '__main__', True)"
        return compile(run, fullname, "exec")


def install() -> None:
    """Make old paths importable.

    The finder goes first, because a folder that an upgrade left behind with only ``__pycache__`` in
    it would otherwise be imported as an empty namespace package.
    """
    sys.meta_path.insert(0, MovedModules())
