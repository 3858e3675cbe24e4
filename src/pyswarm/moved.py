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
    "_util": "_base",
    "agent": "_core.agent",
    "agent.vocabulary": "_core.agent.events",
    "api": "_core.docker_api",
    "api.asks": "_core.docker_api.operations",
    "api.client.looks": "_core.docker_api.client.read_set",
    "api.client.marks": "_core.docker_api.client.secret_digests",
    "api.containerstats": "_core.docker_api.container_stats",
    "api.containerview": "_core.docker_api.container_view",
    "api.convert.taskobjects": "_core.docker_api.convert.task_objects",
    "api.facts": "_core.docker_api.host_info",
    "api.hosting": "_core.docker_api.host_operations",
    "api.netview": "_core.docker_api.network_view",
    "api.patterns": "_core.docker_api.filters",
    "api.swarmspec": "_core.docker_api.swarm_spec",
    "arguments": "_base.arguments",
    "backoff": "_base.backoff",
    "backups": "_core.backups",
    "ca.errors": "errors",
    "cli.stackverbs": "cli.stack_commands",
    "cluster_blocks": "cluster",
    "cluster_work": "cluster",
    "compose.things": "compose.resources",
    "control": "_api.control",
    "daemon": "_api.daemon",
    "daemon.frames": "_api.control.frames",
    "daemon.listener": "_io.ioutil.net.listener",
    "daemon.remote": "_api.control.client",
    "daemon.tls": "_io.ioutil.net.tls_server",
    "daemon.wire": "_api.control.codec",
    "daemon.wire_classes": "_api.control.wire_classes",
    "dataplane": "_io.dataplane",
    "dispatch": "_core.dispatch",
    "dispatch.networks": "_core.dispatch.network_table",
    "docker": "_io",
    "docker.api": "_core.docker_api",
    "docker.api.patterns": "_core.docker_api.filters",
    "docker.client": "_io.docker_client",
    "docker.registry": "_io.registry",
    "docker.server": "_api.docker_server",
    "docker.swarm": "_api.sdk.backends.docker",
    "docker.swarm.member": "_api.sdk.backends.docker.backend",
    "document": "_base.document",
    "durations": "_base.durations",
    "env": "_base.env",
    "executors.process.import_path": "executors.process.preparation",
    "executors.process.limits": "executors.process.preparation",
    "executors.process.task": "executors.process.supervised",
    "executors.temporary": "_io.ioutil.host.temporary",
    "exports": "_base.exports",
    "ids": "_base.ids",
    "invariants": "_core.invariants",
    "ioutil": "_io.ioutil",
    "ioutil.greenlets": "_io.ioutil.wsgi_servers",
    "ioutil.operations": "_api.sdk.operations",
    "ipam.errors": "errors",
    "keywords": "_base.keywords",
    "machine": "_base.machine",
    "model.aliases": "model.custom_objects.aliases",
    "model.converters": "model.custom_objects.converters",
    "model.immutable": "model.custom_objects.immutable",
    "model.kinds": "model.custom_objects.kinds",
    "model.known_fields": "model.custom_objects.known_fields",
    "model.object_codec": "model.custom_objects.object_codec",
    "model.round_trip": "model.custom_objects.round_trip",
    "model.type_hints": "model.custom_objects.type_hints",
    "model.type_tags": "model.custom_objects.type_tags",
    "model.unknown_fields": "model.custom_objects.unknown_fields",
    "model.fastcopy": "model.codegen",
    "model.given": "model.specs",
    "model.hostports": "model.host_ports",
    "model.ownsettings": "model.label_settings",
    "model.progress": "model.objects",
    "model.stepnotes": "model.step_notes",
    "model.texts": "model.strings",
    "model.twins": "model.codegen",
    "model.unmet_limits": "_core.node.handlers.unmet_limits",
    "network": "_core.network",
    "network.networks": "_core.network.topology",
    "network.plane": "_core.network.forwarding",
    "network.proxyprotocol": "_core.network.proxy_protocol",
    "network.reach": "_core.network.reachability",
    "node": "_core.node",
    "node.certified": "_core.node.certificate_policy",
    "node.constraints": "_core.node.handlers.services",
    "node.custom": "_core.node.handlers.extensions",
    "node.notes": "_core.node.queries.explain",
    "node.office": "_core.node.leadership",
    "node.seats": "_core.node.members.membership",
    "node.stackdiff": "_core.node.queries.stack_diff",
    "node.stackrecord": "_core.node.handlers.stack_record",
    "node.stackrules": "_core.node.handlers.stack_rules",
    "node.stackundo": "_core.node.handlers.stack_undo",
    "node.times": "_core.node.base.clock",
    "node.together": "_core.node.handlers.batch",
    "node.trap": "_core.node.handlers.update_order",
    "node.updateorder": "_core.node.handlers.update_order",
    "notebook": "_base.notebook",
    "orchestrator": "_core.orchestrator",
    "orchestrator.deadlines": "_base.deadlines",
    "orchestrator.firststart": "_core.orchestrator.depends_on",
    "orchestrator.networks": "_core.orchestrator.address_usage",
    "orchestrator.secrecy": "_core.orchestrator.key_manager",
    "orchestrator.sentences": "_core.orchestrator.event_messages",
    "orchestrator.trouble": "_core.orchestrator.diagnosis",
    "raftnode.lifecycle": "raftnode.running",
    "raftnode.metrics": "raftnode.node",
    "raftnode.outcomes": "raftnode.calls",
    "replicas": "_core.replicas",
    "runtime": "_runtime",
    "runtime.asyncio_host": "_io.ioutil.asyncio_host",
    "runtime.channel": "_io.ioutil.net.channel",
    "runtime.clock": "_io.ioutil.clock",
    "runtime.collector": "_io.ioutil.collector",
    "runtime.company": "_io.ioutil.concurrency",
    "runtime.containers": "executors.container",
    "runtime.containers.addresses": "_io.docker_client.addresses",
    "runtime.containers.client": "_io.docker_client.engine",
    "runtime.containers.honours": "executors.container.field_support",
    "runtime.containers.logs": "_io.docker_client.logs",
    "runtime.containers.oomkills": "executors.container.states",
    "runtime.containers.output": "_io.docker_client.output",
    "runtime.containers.ssh": "_io.docker_client.ssh",
    "runtime.containers.taskfiles": "executors.container.task_files",
    "runtime.custom_parts": "_runtime.bootstrap",
    "runtime.daemon": "_api.daemon",
    "runtime.daemon.frames": "_api.control.frames",
    "runtime.daemon.life": "_api.daemon.node_runner",
    "runtime.daemon.listener": "_io.ioutil.net.listener",
    "runtime.daemon.memory": "_api.daemon.saved_addresses",
    "runtime.daemon.remote": "_api.control.client",
    "runtime.daemon.verbs": "_api.daemon.rpc_methods",
    "runtime.daemon.wire": "_api.control.codec",
    "runtime.disk": "_runtime.node_disk",
    "runtime.dns": "_io.dataplane.dns",
    "runtime.docker": "_api.sdk.backends.docker",
    "runtime.docker.counterparts": "_api.sdk.backends.docker.adapters",
    "runtime.docker.member": "_api.sdk.backends.docker.backend",
    "runtime.docker.news": "_api.sdk.backends.docker.watch",
    "runtime.docker.verbs": "_api.sdk.backends.docker.backend",
    "runtime.drive": "_runtime.driver",
    "runtime.drivers": "_runtime.plugins.secret_drivers",
    "runtime.engine": "_api.docker_server",
    "runtime.engine.http": "_io.ioutil.net.httpserver",
    "runtime.errorgroups": "_io.ioutil.errorgroups",
    "runtime.eventloop": "_io.ioutil",
    "runtime.eventloop.lag": "_io.ioutil.clock",
    "runtime.execs": "_api.docker_server.execs",
    "runtime.executors": "executors",
    "runtime.executors.belonging": "executors.ownership",
    "runtime.executors.callable": "executors.function",
    "runtime.executors.capabilities": "_io.ioutil.host.capabilities",
    "runtime.executors.cgroups": "executors.process.cgroups",
    "runtime.executors.execution": "executors.process.execution",
    "runtime.executors.honours": "executors.field_support",
    "runtime.executors.hostports": "_io.dataplane.host_ports",
    "runtime.executors.launcher": "executors.process.launcher",
    "runtime.executors.lives": "executors.task_times",
    "runtime.executors.logfiles": "executors.process.logfiles",
    "runtime.executors.logoptions": "executors.process.logfiles",
    "runtime.executors.logwriter": "executors.process.logwriter",
    "runtime.executors.ownports": "_io.dataplane.port_discovery",
    "runtime.executors.process": "executors.process.executor",
    "runtime.executors.processtable": "_io.ioutil.host.process_table",
    "runtime.executors.procfs": "_io.ioutil.host.procfs",
    "runtime.executors.psutiltable": "_io.ioutil.host.psutil_table",
    "runtime.executors.sandbox": "executors.process.sandbox",
    "runtime.executors.supervised": "executors.process.supervised",
    "runtime.executors.supervisor": "executors.process.supervisor",
    "runtime.executors.surroundings": "executors.process.sandbox_plan",
    "runtime.executors.tasknames": "_io.dataplane.task_names",
    "runtime.executors.thread": "_io.ioutil.thread",
    "runtime.executors.usage": "_io.ioutil.host.process_table",
    "runtime.executors.volumemounts": "executors.process.volume_mounts",
    "runtime.executors.volumeoptions": "executors.volume_options",
    "runtime.executors.zygote": "executors.process.zygote",
    "runtime.facts": "_api.docker_server.hostinfo",
    "runtime.following": "_api.docker_server.feed",
    "runtime.front": "_api.sdk",
    "runtime.front.backup": "_api.sdk.backends.local.backup",
    "runtime.front.bootstrap": "_runtime.bootstrap",
    "runtime.front.departure": "_api.sdk.backends.local.departure",
    "runtime.front.describing": "_api.sdk.backends.local.startup",
    "runtime.front.entering": "_api.sdk.backends.local.startup",
    "runtime.front.fips": "_runtime.fips",
    "runtime.front.founding": "_runtime.bootstrap",
    "runtime.front.leaving": "_api.sdk.backends.local.departure",
    "runtime.front.location": "_runtime.location",
    "runtime.front.locking": "_api.sdk.admin.autolock",
    "runtime.front.logbroker": "_runtime.log_broker",
    "runtime.front.logdesk": "_runtime.log_broker",
    "runtime.front.logstatus": "_api.sdk.admin.raft_status",
    "runtime.front.loops": "_io.ioutil.loops",
    "runtime.front.member": "_api.sdk.backends.local.member",
    "runtime.front.options": "_api.sdk.workloads.logs",
    "runtime.front.pinning": "_api.sdk.workloads.pinning",
    "runtime.front.places": "_runtime.location",
    "runtime.front.position": "_api.sdk.events",
    "runtime.front.raftstatus": "_api.sdk.admin.raft_status",
    "runtime.front.recovery": "_runtime.recovery",
    "runtime.front.replacing": "_api.sdk.admin.swarm",
    "runtime.front.startup": "_api.sdk.backends.local.startup",
    "runtime.front.traces": "_api.sdk.backends.local.traces",
    "runtime.front.updatestatus": "_api.sdk.workloads.update_status",
    "runtime.front.updating": "_api.sdk.workloads.update_status",
    "runtime.front.usage": "_runtime.usage",
    "runtime.front.ways": "_api.sdk.backends.local.startup",
    "runtime.http": "_io.ioutil.net.httpserver",
    "runtime.httpclient": "_io.ioutil.net.httpclient",
    "runtime.images": "_io.registry.resolver",
    "runtime.keywrap": "_runtime.disk_lock",
    "runtime.listen": "_io.ioutil.net.listener",
    "runtime.local": "_api.docker_server.local",
    "runtime.mesh": "_io.dataplane.mesh",
    "runtime.mesh.datagrams": "_io.dataplane.mesh.udp_proxy",
    "runtime.mesh.doorways": "_core.network.loopback_rules",
    "runtime.mesh.gate": "_io.dataplane.mesh.tcp_proxy",
    "runtime.node_options": "_api.sdk.admin.node_options",
    "runtime.observe": "_io.ioutil.observe",
    "runtime.openfiles": "_io.ioutil.host.open_files",
    "runtime.overlay": "_io.dataplane.overlay",
    "runtime.overlay.networks": "_io.dataplane.overlay.task_networks",
    "runtime.parts": "storage.staging",
    "runtime.raftaddresses": "raftnode.addresses",
    "runtime.raftclock": "raftnode.clock",
    "runtime.raftgreeting": "raftnode.handshake",
    "runtime.raftmetrics": "raftnode.node",
    "runtime.raftnode": "raftnode",
    "runtime.raftpeers": "raftnode.peers",
    "runtime.raftrun": "raftnode.running",
    "runtime.raftsnapshots": "raftnode.snapshots",
    "runtime.raftstart": "raftnode.bootstrap",
    "runtime.rafttls": "_io.ioutil.net.channel",
    "runtime.rafttransport": "raftnode.transport",
    "runtime.raftwaiter": "raftnode.node",
    "runtime.registry": "_io.registry",
    "runtime.registry.pinning": "_api.sdk.workloads.pinning",
    "runtime.rootless": "_io.dataplane.rootless",
    "runtime.rootless.networks": "_io.dataplane.rootless.node_networks",
    "runtime.rootless.space": "_io.dataplane.rootless.userns",
    "runtime.secretdrivers": "_runtime.plugins.secret_drivers",
    "runtime.statemachine": "raftnode.statemachine",
    "runtime.storage": "storage",
    "runtime.storage.autolock": "_runtime.disk_lock",
    "runtime.storage.disk": "storage.writer",
    "runtime.storage.nodedisk": "_runtime.node_disk",
    "runtime.tls.addresses": "_io.ioutil.net.addresses",
    "runtime.tls.interfaces": "_io.ioutil.net.interfaces",
    "runtime.top": "_api.docker_server.local",
    "runtime.waiter": "_io.ioutil.waiter",
    "runtime.web": "_api.web",
    "scheduler.answers": "scheduler.placing.answers",
    "scheduler.backfill": "scheduler.placing.backfill",
    "scheduler.changelog": "scheduler.base.changelog",
    "scheduler.constraint": "scheduler.matching.constraint",
    "scheduler.contention": "scheduler.placing.contention",
    "scheduler.demand": "scheduler.matching.demand",
    "scheduler.equivalence": "scheduler.ranking.equivalence",
    "scheduler.failures": "scheduler.ranking.failures",
    "scheduler.filters": "scheduler.matching.filters",
    "scheduler.group": "scheduler.matching.group",
    "scheduler.job_lines": "scheduler.queueing.job_lines",
    "scheduler.journal": "scheduler.base.changelog",
    "scheduler.neighbours": "scheduler.matching.neighbours",
    "scheduler.node": "scheduler.matching.node",
    "scheduler.parked_jobs": "scheduler.queueing.parked_jobs",
    "scheduler.placement": "scheduler.placing.placement",
    "scheduler.placing.rankings": "scheduler.placing.pool_cache",
    "scheduler.plugins": "scheduler.ranking.plugins",
    "scheduler.pools": "scheduler.ranking.pools",
    "scheduler.preemption": "scheduler.placing.preemption",
    "scheduler.rankings": "scheduler.placing.pool_cache",
    "scheduler.reservations": "scheduler.tracking.reservations",
    "scheduler.shape": "scheduler.matching.shape",
    "scheduler.slots": "scheduler.tracking.slots",
    "scheduler.state": "scheduler.tracking.state",
    "scheduler.steps": "scheduler.base.steps",
    "scheduler.strategy": "scheduler.ranking.strategy",
    "scheduler.tree": "scheduler.ranking.tree",
    "scheduler.units": "scheduler.matching.units",
    "scheduler.values": "scheduler.matching.values",
    "scheduler.verdicts": "scheduler.matching.verdicts",
    "scheduler.view": "scheduler.matching.view",
    "sdk": "_api.sdk",
    "sdk.admission": "_api.sdk.backends.local.admission",
    "sdk.backends.docker.member": "_api.sdk.backends.docker.backend",
    "sdk.backup": "_api.sdk.backends.local.backup",
    "sdk.departure": "_api.sdk.backends.local.departure",
    "sdk.forming": "_api.sdk.backends.local.forming",
    "sdk.member": "_api.sdk.backends.local.member",
    "sdk.startup": "_api.sdk.backends.local.startup",
    "sdk.traces": "_api.sdk.backends.local.traces",
    "secretstore.errors": "errors",
    "sim": "_core.sim",
    "sim.checkers": "_core.invariants",
    "sim.checkers.networks": "_core.invariants.network_rules",
    "sim.checkers.services": "_core.invariants.state",
    "sim.credentials": "_core.sim.disk",
    "sim.decisions": "_core.sim.faults",
    "sim.diskcheckers": "_core.invariants.disks",
    "sim.lifecheckers": "_core.invariants.tasks",
    "sim.lives": "_core.sim.workloads.lifecycle",
    "sim.members": "_core.sim.workloads.members",
    "sim.object_store": "_core.sim.replica_backup",
    "sim.renewals": "_core.sim.workloads.certificates",
    "sim.replica_process": "_core.sim.replica_set",
    "sim.workload": "_core.sim.workloads.services",
    "sim.workloads.lives": "_core.sim.workloads.lifecycle",
    "store": "_core.store",
    "store.taskform": "_core.store.task_codec",
    "templating.errors": "errors",
    "testing.raft_checkers": "testing.raft.checkers",
    "testing.raft_cluster": "testing.raft.cluster",
    "testing.raft_copies": "testing.raft.copies",
    "testing.raft_host": "testing.raft.host",
    "testing.raft_script": "testing.raft.script",
    "testing.raft_sim": "testing.raft.sim",
    "testing.raft_text": "testing.raft.text",
    "testing.raft_world": "testing.raft.world",
    "version": "_base.version",
    "web": "_api.web",
}
"""Maps each old module path to its current path. A package's row also covers the modules below
it. Only one row is applied, so a module that moves again needs a row for each of its old paths."""

# Each of these folders has modules that were in its parent.
_FOLDERS = {
    "_core.node.base": """
        admission calls clock config context effects history inputs join messages outbox plugins
        record
    """,
    "_core.node.turns": "chained_turns held_replies quota reconcilers supervisor turn",
    "_core.node.coordination": """
        access credentials expiry listeners locks object_search object_watch objects partitions
        work_records work_report
    """,
    "_core.node.handlers": """
        attachments batch control extensions ignored lookup networks nodes payloads rebalancing
        rotations services settings stack_record stack_rules stack_undo stacks unmet_limits
        update_order volumes
    """,
    "_core.node.members": """
        divergence membership replacement rights silence succession upgrade voters
    """,
    "_core.node.queries": """
        convergence convergence_results explain preview stack_diff suspects waiting whatif
    """,
    "_io.ioutil.host": """
        capabilities code_archive interpreter netlink open_files paths private_paths process_table
        procfs programs psutil_table reaper signals socket_table task_identity temporary
    """,
    "_io.ioutil.net": """
        addresses channel http_request httpclient httpserver interfaces listener proxies resolver
        shared_secret tls_server unix_sockets
    """,
    "_io.ioutil.virtual": "virtual_clock virtual_process virtual_threads",
    "_api.sdk.leases": "callbacks holds leased_command locks partitions singletons",
    "_api.sdk.workloads": """
        addresses code code_exclusions code_files code_packages convergence deployment jobs
        last_lines logs mistakes networks payloads pinning rebalancing resolution rotation scaling
        services stacks tasks update_status
    """,
    "_api.sdk.admin": """
        authority autolock credentials dashboard health health_checks health_queries node_options
        nodes raft_status recovery_plan rescue status swarm
    """,
    "_api.sdk.data": """
        controller_watches controllers object_arguments object_cache object_files object_removal
        objects transactions
    """,
    "_runtime.backups": """
        backup backup_clone backup_info backup_progress backup_restore backup_stream backup_transfer
        object_store
    """,
    "_runtime.cloud": """
        cloud_credentials cloud_settings cloud_store container_credentials listing_proxy
    """,
    "_runtime.plugins": "guarded_endpoint ipam_drivers plugin_faults secret_drivers",
}
MODULES |= {
    f"{folder.rpartition('.')[0]}.{name}": f"{folder}.{name}"
    for folder, names in _FOLDERS.items()
    for name in names.split()
}

NAMES = {
    "api.asks.Host": "_core.docker_api.operations.HostOperation",
    "api.client.Look": "_core.docker_api.client.read_set.SwarmPart",
    "api.client.MARK": "_core.docker_api.client.secret_digests.DIGEST_LABEL",
    "api.client.NeedsAll": "_core.docker_api.client.read_set.NeedsWholeSwarm",
    "api.client.Watched": "_core.docker_api.client.read_set.RecordingReader",
    "api.client.comparison": "_core.docker_api.client.calls.comparison_call",
    "api.client.in_version": "_core.docker_api.client.versions.adapt_to_version",
    "api.client.is_marked": "_core.docker_api.client.secret_digests.has_matching_digest",
    "api.client.refusal": "_core.docker_api.client.refusals.error_from_response",
    "api.client.uncovered": "_core.docker_api.client.read_set.parts_to_fetch",
    "api.convert.Said": "_core.docker_api.convert.parts.GoStruct",
    "cli.demo.INTERRUPTED": "cli.demo.EXIT_INTERRUPTED",
    "cli.demo.PATIENCE_S": "cli.demo.STEP_TIMEOUT_S",
    "cli.demo.Story": "cli.demo.Demonstration",
    "cli.demo.note_pids": "cli.demo.collect_pids",
    "cli.demo.tell": "cli.demo.run_steps",
    "cluster.AddService": "_api.sdk.AddService",
    "cluster.Blocked": "_api.sdk.Blocked",
    "cluster.ChangeService": "_api.sdk.ChangeService",
    "cluster.Converged": "_api.sdk.Converged",
    "cluster.Daemon": "daemon_client.Daemon",
    "cluster.Drain": "_api.sdk.Drain",
    "cluster.Event": "_api.sdk.Event",
    "cluster.Failed": "_api.sdk.Failed",
    "cluster.Load": "_core.orchestrator.autoscale.Load",
    "cluster.Lose": "_api.sdk.Lose",
    "cluster.Rebalance": "_api.sdk.Rebalance",
    "cluster.Remove": "_api.sdk.Remove",
    "cluster.Scale": "_api.sdk.Scale",
    "cluster.Status": "_api.sdk.Status",
    "cluster.WhatIf": "_api.sdk.WhatIf",
    "cluster.by_cpu": "_core.orchestrator.autoscale.by_cpu",
    "cluster_work.ClusterWork": "cluster.Cluster",
    "machine.Because": "_base.machine.Reason",
    "network.Asker": "_core.network.DnsClient",
    "network.Door": "_core.network.LoopbackListener",
    "network.doors": "_core.network.listener_rules",
    "runtime.Counters": "_io.ioutil.observe.Counters",
    "runtime.Disk": "_runtime.node_disk.Disk",
    "runtime.Driver": "_runtime.driver.Driver",
    "runtime.MemoryNetwork": "_runtime.network.MemoryNetwork",
    "runtime.MemoryTransport": "raftnode.MemoryTransport",
    "runtime.Network": "_runtime.network.Network",
    "runtime.Observer": "_io.ioutil.observe.Observer",
    "runtime.RaftNode": "raftnode.RaftNode",
    "runtime.Remembered": "_runtime.node_disk.RecoveredState",
    "runtime.RunningNode": "_runtime.node.RunningNode",
    "runtime.SlicedStateMachine": "raftnode.SlicedStateMachine",
    "runtime.StateMachine": "raftnode.StateMachine",
    "runtime.SystemClock": "_io.ioutil.clock.SystemClock",
    "runtime.TcpTransport": "raftnode.TcpTransport",
    "runtime.TlsNetwork": "_runtime.tls.TlsNetwork",
    "runtime.containers.EngineAddress": "_io.docker_client.EngineAddress",
    "runtime.containers.EngineClient": "_io.docker_client.EngineClient",
    "runtime.containers.EngineRefusal": "_io.docker_client.EngineRefusal",
    "runtime.containers.attachments.Attachment": (
        "executors.container.attachments.ContainerAttachment"
    ),
    "runtime.containers.find_engine": "_io.docker_client.find_engine",
    "runtime.daemon.HostVerbs": "_api.daemon.HostMethods",
    "runtime.daemon.memory.Addresses": "_api.daemon.saved_addresses.SavedAddresses",
    "runtime.daemon.memory.Memory": "_api.daemon.saved_addresses.AddressFile",
    "runtime.eventloop.SystemClock": "_io.ioutil.clock.SystemClock",
    "runtime.executors.honours.Honour": "executors.field_support.Support",
    "runtime.front.Backup": "_runtime.backups.backup_info.Backup",
    "runtime.front.ConfigHandle": "_api.sdk.workloads.payloads.ConfigHandle",
    "runtime.front.Configs": "_api.sdk.workloads.payloads.Configs",
    "runtime.front.Executor": "_core.agent.Executor",
    "runtime.front.Network": "_runtime.network.Network",
    "runtime.front.OPTIONS": "_api.sdk.admin.node_options.OPTIONS",
    "runtime.front.Observer": "_io.ioutil.observe.Observer",
    "runtime.front.RaftConfig": "raft.RaftConfig",
    "runtime.front.SecretHandle": "_api.sdk.workloads.payloads.SecretHandle",
    "runtime.front.Secrets": "_api.sdk.workloads.payloads.Secrets",
    "runtime.front.Stacks": "_api.sdk.workloads.stacks.Stacks",
    "runtime.front.Stream": "_api.sdk.streams.Stream",
    "runtime.front.TaskLine": "_api.sdk.workloads.logs.TaskLine",
    "runtime.front.backup": "_api.sdk.admin.swarm.backup",
    "runtime.front.events": "_api.sdk.events.events",
    "runtime.front.found": "_api.sdk.init_swarm",
    "runtime.front.resuming": "_runtime.recovery.resuming",
    "runtime.front.status": "_api.sdk.admin.swarm.status",
    "runtime.open_disk": "_runtime.node_disk.open_disk",
    "runtime.overlay.carries_networks": "_io.dataplane.overlay.has_overlay_networking",
    "runtime.overlay.obstacle": "_io.dataplane.overlay.no_kernel_overlay_reason",
    "runtime.rootless.obstacle": "_io.dataplane.rootless.host_network_reason",
    "runtime.run_node": "_runtime.node.run_node",
    "runtime.run_raft": "raftnode.run_raft",
    "runtime.storage.nodedisk.Remembered": "_runtime.node_disk.RecoveredState",
    "runtime.storage.protocol.Lasting": "storage.protocol.HasStorageId",
    "runtime.web.Page": "_api.web.Dashboard",
    "sim.checkers.check_twins": "_core.invariants.state.check_rebuilt_reconcilers",
}
"""Maps each old name to its current name, for names that were renamed or left their module."""


def current_path(module: str) -> str | None:
    """Return the current full path of a module that moved, or None if it did not move."""
    if not module.startswith("pyswarm."):
        return None
    prefix = path = module.removeprefix("pyswarm.")
    while prefix and prefix not in MODULES:
        prefix = prefix.rpartition(".")[0]
    if not prefix:
        return None
    path = MODULES[prefix] + path.removeprefix(prefix)
    return f"pyswarm.{MODULES.get(path, path)}"  # it may have moved again within its new package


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

    @property
    def __dict__(self) -> dict[str, object]:  # type: ignore[override]
        # ``mock.patch`` looks here to decide whether to restore a name or to delete it.
        return vars(self._current())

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
        module.__doc__ = module._current().__doc__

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
