"""``/_ping``, ``/version`` and ``/info``, which answer in every state of the node."""

from collections.abc import Mapping
from typing import Any

from pyswarm._core.docker_api.convert.tasks import show_generic
from pyswarm._core.docker_api.errors import status_and_text
from pyswarm._core.docker_api.events import events
from pyswarm._core.docker_api.host_info import HostInfo
from pyswarm._core.docker_api.host_operations import HostState, HostStatus, docker_wording
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.operations import LiveState, Read, ShowHostInfo, ShowHostStatus
from pyswarm._core.docker_api.rendering import format_time, json_response
from pyswarm._core.docker_api.swarm import swarm_json
from pyswarm._core.docker_api.versions import (
    MAX_VERSION,
    MIN_VERSION,
    format_version,
    is_legacy_version,
)
from pyswarm._core.store import Reader
from pyswarm.errors import SwarmError
from pyswarm.model.platforms import parse_architecture

NOT_CACHED: tuple[tuple[str, str], ...] = (
    ("Cache-Control", "no-cache, no-store, must-revalidate"),
    ("Pragma", "no-cache"),
)

TWO_MANAGERS = (
    "WARNING: Running Swarm in a two-manager configuration. This configuration provides no fault "
    "tolerance, and poses a high risk to lose control over the cluster. Refer to "
    "https://docs.docker.com/engine/swarm/admin_guide/ to configure the Swarm for fault-tolerance."
)

ENGINE = "pyswarm"  # stands for the storage driver and the runtime
PLUGIN_KINDS = ("Volume", "Network", "Authorization", "Log")  # in Docker's order


# -- ping


def ping(request: HttpRequest) -> Conversation:
    """Answer ``OK``, with the node's state in a header for newer clients."""
    headers = NOT_CACHED
    if not is_legacy_version(request.version):
        status = yield ShowHostStatus()
        headers += (("Swarm", _swarm_header(status)), ("Builder-Version", ""))
    body = b"OK" if request.method == "GET" else b""
    return Response(200, body, "text/plain; charset=utf-8", headers)


def _swarm_header(status: HostStatus) -> str:
    if status.state is not HostState.ACTIVE:
        return str(status.state)
    return "active/manager" if status.control_available else "active/worker"


# -- version


def version(request: HttpRequest) -> Conversation:
    """Describe this engine and the API versions that it supports."""
    host_info: HostInfo = yield ShowHostInfo()
    newest = format_version(MAX_VERSION)
    architecture, _ = parse_architecture(host_info.architecture)
    details = {
        "ApiVersion": newest,
        "Arch": architecture,
        "BuildTime": "",
        "Experimental": "false",
        "GitCommit": "",
        "GoVersion": "",
        "KernelVersion": host_info.kernel,
        "MinAPIVersion": format_version(MIN_VERSION),
        "Os": "linux",
    }
    engine = {"Name": "Engine", "Version": host_info.version, "Details": details}
    return json_response(
        {
            "Platform": {"Name": ENGINE},
            "Components": [engine],
            "Version": host_info.version,
            "ApiVersion": newest,
            "MinAPIVersion": format_version(MIN_VERSION),
            "GitCommit": "",
            "GoVersion": "",
            "Os": "linux",
            "Arch": architecture,
            "KernelVersion": host_info.kernel,
            "BuildTime": "",
        }
    )


# -- info


def info(request: HttpRequest) -> Conversation:
    """Describe the host and its state in a swarm."""
    host_info: HostInfo = yield ShowHostInfo()
    status: HostStatus = yield ShowHostStatus()
    swarm = _node_info(status)
    if status.state is HostState.ACTIVE and status.control_available:
        try:
            swarm.update((yield Read(_cluster_info, stale=True)))
        except SwarmError as error:
            swarm["Error"] = status_and_text(error, relayed=True)[1]
    after = {"LiveRestoreEnabled": host_info.live_restore, **_FIELDS_AFTER_SWARM}
    return json_response({**_fields_before_swarm(host_info), "Swarm": swarm, **after})


def _node_info(status: HostStatus) -> dict[str, Any]:
    managers = status.remote_managers
    remote_managers = (
        None if managers is None else [{"NodeID": m.node_id, "Addr": m.addr} for m in managers]
    )
    return {
        "NodeID": status.node_id,
        "NodeAddr": status.node_addr,
        "LocalNodeState": str(status.state),
        "ControlAvailable": status.control_available,
        "Error": docker_wording(status.error),
        "RemoteManagers": remote_managers,
    }


def _cluster_info(store: Reader, live: LiveState) -> Mapping[str, Any]:
    """Return the number of nodes and the settings, if there is a leader."""
    if not live.leader_id or not store.has_swarm:
        return {"Error": live.no_leader} if store.has_swarm else {}
    managers = sum(1 for node in store.nodes() if node.manager is not None or node.left_seat)
    fields: dict[str, Any] = {"Nodes": store.count("node"), "Managers": managers}
    fields["Cluster"] = swarm_json(store.swarm)
    if managers == 2:
        fields["Warnings"] = [TWO_MANAGERS]
    return fields


def _fields_before_swarm(host_info: HostInfo) -> dict[str, Any]:
    """Return the fields of ``info`` that precede ``Swarm``, in Docker's order."""
    return {
        "ID": host_info.engine_id,
        "Containers": host_info.running + host_info.stopped,
        "ContainersRunning": host_info.running,
        "ContainersPaused": 0,
        "ContainersStopped": host_info.stopped,
        "Images": host_info.images,
        "Driver": ENGINE,
        "DriverStatus": [],
        "Plugins": {kind: _drivers(host_info, kind) for kind in PLUGIN_KINDS},
        **dict.fromkeys(_CAPABILITY_FLAGS, True),
        "Debug": False,
        "NFd": host_info.open_files,
        "OomKillDisable": True,
        "NGoroutines": host_info.tasks,
        "SystemTime": format_time(host_info.now),
        "LoggingDriver": "json-file",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": host_info.cgroup_version,
        "NEventsListener": 0,
        "KernelVersion": host_info.kernel,
        "OperatingSystem": host_info.operating_system,
        "OSVersion": host_info.os_version,
        "OSType": "linux",
        "Architecture": host_info.architecture,
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": _REGISTRIES,
        "NCPU": host_info.cpus,
        "MemTotal": host_info.memory,
        "GenericResources": show_generic(host_info.generic_resources) or None,
        "DockerRootDir": host_info.root_dir,
        "HttpProxy": "",
        "HttpsProxy": "",
        "NoProxy": "",
        "Name": host_info.name,
        "Labels": list(host_info.labels),
        "ExperimentalBuild": False,
        "ServerVersion": host_info.version,
        "Runtimes": {ENGINE: {"path": ENGINE}},
        "DefaultRuntime": ENGINE,
    }


def _drivers(host_info: HostInfo, kind: str) -> list[str] | None:
    """Return the node's plugins of a kind, from its description, or None if it has none."""
    return sorted(plugin.name for plugin in host_info.plugins if plugin.type == kind) or None


_CAPABILITY_FLAGS = (
    *("MemoryLimit", "SwapLimit", "KernelMemory", "KernelMemoryTCP", "CpuCfsPeriod"),
    *("CpuCfsQuota", "CPUShares", "CPUSet", "PidsLimit", "IPv4Forwarding"),
    *("BridgeNfIptables", "BridgeNfIp6tables"),
)
"""Clients warn about each value that is false, and the warnings would not apply here."""

_REGISTRIES = {
    "AllowNondistributableArtifactsCIDRs": [],
    "AllowNondistributableArtifactsHostnames": [],
    "InsecureRegistryCIDRs": ["127.0.0.0/8"],
    "IndexConfigs": {
        "docker.io": {"Name": "docker.io", "Mirrors": [], "Secure": True, "Official": True}
    },
    "Mirrors": [],
}

_COMMIT = {"ID": "", "Expected": ""}
_FIELDS_AFTER_SWARM: dict[str, object] = {
    "Isolation": "",
    "InitBinary": "",
    "ContainerdCommit": _COMMIT,
    "RuncCommit": _COMMIT,
    "InitCommit": _COMMIT,
    "SecurityOptions": [],
    "Warnings": None,
}


ROUTES: tuple[Route, ...] = (
    Route("GET", "/_ping", ping),
    Route("HEAD", "/_ping", ping),
    Route("GET", "/version", version),
    Route("GET", "/info", info),
    Route("GET", "/events", events),
)
