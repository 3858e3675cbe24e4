"""The same requests to dockerd's own swarm mode and to pyswarm in front of dockerd.

One scenario covers the container, network, volume and system routes while a task runs. Ids,
addresses and times are replaced by placeholders. Every remaining difference must be in ``KNOWN``.
"""

from __future__ import annotations

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from fnmatch import fnmatchcase
from urllib.parse import urlencode

import pytest
import trio

from pyswarm._io.dataplane.overlay import missing
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal
from support.containers import Daemon
from support.engines import IMAGE, PATIENCE_S, engine

pytestmark = [pytest.mark.release, pytest.mark.skipif(bool(missing()), reason=missing())]

KNOWN = {
    "*/Labels/org.pyswarm.*": "a node recognises its containers by these labels",
    "/inspect task/body/Config/Env": "tasks get the PYSWARM_ variables",
    "/inspect task/body/Config/StopTimeout": "other clients that stop a task use its grace period",
    "/inspect task/body/HostConfig/RestartPolicy/Name": "newer engines show 'no' too",
    "/inspect */body/HostsPath": "the files belong to the holder or to the node",
    "/inspect */body/HostnamePath": "the same",
    "/inspect */body/ResolvConfPath": "the same",
    "/attached afterwards/body/Sandbox*": "the namespace ends with the holder",
    "*/Networks/*/IPPrefixLen": "an overlay network is larger than Docker's by default",
    "/network front/body/Containers/*/IPv4Address": "the same",
    "/network front/body/IPAM/Config": "the same",
    "/info/body/NEventsListener": "the daemon listens to the engine's events",
}
"""Patterns of paths within the answers, and why they differ."""

KNOWN_AFTER_1_41 = {
    **{
        f"*/Networks/{name}/DNSNames": "the swarm's endpoints have the form of API 1.41"
        for name in ("front", "closed", "ingress")
    },
    "/attached afterwards/*/DNSNames": "the same for a stopped container, which has no holder",
    "*/Networks/*/Aliases": "they include the short id, as in API 1.41",
    "/list/body/web.*/HostConfig/NetworkMode": "a task's is 'default', as in API 1.41",
    "/inspect task/body/HostConfig/NetworkMode": "the same",
    "/remove network local/body": "the engine's message lists the holder",
    "/info/body/FirewallBackend/*": "the daemon asks the engine in an earlier API version",
    "/info/body/*Commit/Expected": "the same",
    "*/Status/IPAM/*": "overlay networks do not report their use of addresses, as API 1.52 does",
}

PLACEHOLDERS = {
    r"\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)": "<time>",
    r"\b[0-9a-f]{64}\b|\b[0-9a-f]{12}\b|\b[0-9a-z]{25}\b": "<id>",
    r"\b(10|172|192)(\.\d+){3}\b": "<address>",
    r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b": "<mac>",
    r"/\S*pyswarm-docker-\w+": "<root>",
    r"^(Up|Exited \(\d+\)) .*": r"\1",
}
VARYING = ("Created", "Pid", "SystemTime", "time", "timeNano", "NFd", "NGoroutines")
SLEEP = {"Image": IMAGE, "Cmd": ["sleep", "1000"], "StopTimeout": 0}


class RecordingClient:
    """A client of one socket, which records its answers."""

    def __init__(self, address, version):
        self.client = EngineClient(EngineAddress(address))
        self.version = version
        self.answers = {}
        self.names = {}  # of ids

    def ask(self, method, path, body=None, **query):
        """Return the status and the body. Keywords that are lists are filters."""
        filters = {name.replace("_", "-"): v for name, v in query.items() if isinstance(v, list)}
        query = {name: one for name, one in query.items() if not isinstance(one, list)}
        query |= {"filters": json.dumps(filters)} if filters else {}
        target = f"/v{self.version}{path}?{urlencode(query)}"
        data = b"" if body is None else json.dumps(body).encode()
        try:
            status, data, _ = trio.run(self.client.forward, method, target, data)
        except EngineRefusal as refusal:
            return refusal.status, refusal.message
        lines = [json.loads(line) for line in data.splitlines() if line.strip()]
        return status, lines if path == "/events" else next(iter(lines), None)

    def note(self, step, method, path, body=None, *, only=None, **query):
        """Ask, and keep the answer, or ``only`` a function of it, for the comparison."""
        status, answer = self.ask(method, path, body, **query)
        shown = only(answer) if only and status < 300 else answer
        assert step not in self.answers
        self.answers[step] = {"status": status, "body": shown}
        return answer

    def create(self, kind, name, body):
        made = self.note(
            f"create {name}", "POST", f"/{kind}/create", {"Name": name, **body}, name=name
        )
        id = made.get("Id") or made.get("ID")
        self.names |= {id: f"<{name}>", id[:12]: f"<short {name}>"} if id else {}

    def until(self, path, is_wanted, **query):
        deadline = time.monotonic() + PATIENCE_S
        while not is_wanted(answer := self.ask("GET", path, **query)[1]):
            assert time.monotonic() < deadline, answer
            time.sleep(0.1)
        return answer

    def flattened(self):
        text = json.dumps(self.answers)
        for id in sorted(self.names, key=len, reverse=True):
            text = text.replace(id, self.names[id])
        return dict(flatten("", json.loads(text)))


def flatten(path, value):
    """Yield each path with its value. An empty value is the same as none."""
    if isinstance(value, dict):
        for key, one in value.items():
            if key not in VARYING:
                yield from flatten(f"{path}/{plain(key)}", one)
        if not value and "Ports/" in path:
            yield path, "exposed"
    elif isinstance(value, list):
        if all(isinstance(one, dict) and ("Name" in one or "Names" in one) for one in value):
            yield from flatten(path, {name_of(one): one for one in value})
        else:
            yield path, sorted(json.dumps(dict(flatten("", one)), sort_keys=True) for one in value)
    elif value or "Ports/" in path:
        yield path, plain(value) if isinstance(value, str) else value


def plain(text):
    for pattern, placeholder in PLACEHOLDERS.items():
        text = re.sub(pattern, placeholder, text)
    return text


def name_of(thing):
    return thing.get("Name") or thing["Names"][0].lstrip("/")


def names(things):
    return sorted(map(name_of, things))


def set_up(side):
    side.ask("POST", "/swarm/init", {"ListenAddr": "127.0.0.1:2377", "AdvertiseAddr": "127.0.0.1"})
    overlay = {"Driver": "overlay", "CheckDuplicate": True}
    side.create("networks", "front", {**overlay, "Attachable": True, "Labels": {"tier": "1"}})
    side.create("networks", "closed", overlay)
    side.create("networks", "unused", {**overlay, "Labels": {"old": ""}})
    side.create("networks", "local", {"Driver": "bridge", "Labels": {"tier": "1"}})
    side.create("networks", "spare", {"Driver": "bridge", "Labels": {"old": ""}})
    side.create("networks", "lan", {"Driver": "bridge", "Scope": "swarm"})
    side.create("volumes", "idle", {})
    secret = side.ask("POST", "/secrets/create", {"Name": "key", "Data": "a2V5"})[1]["ID"]
    file = {"Name": "key", "UID": "0", "GID": "0", "Mode": 0o444}
    container = {
        "Image": IMAGE,
        "Command": ["sleep", "1000"],
        "StopGracePeriod": 1,
        "Hosts": ["192.0.2.9 extra"],
        "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}],
        "Secrets": [{"SecretID": secret, "SecretName": "key", "File": file}],
    }
    networks = [{"Target": "front", "Aliases": ["www"]}, {"Target": "closed"}, {"Target": "lan"}]
    ports = [
        {"TargetPort": 80, "PublishedPort": 8080},
        {"TargetPort": 81, "PublishedPort": 8081, "PublishMode": "host"},
    ]
    task = {"ContainerSpec": container, "Networks": networks}
    side.create("services", "web", {"TaskTemplate": task, "EndpointSpec": {"Ports": ports}})
    [task] = side.until("/tasks", lambda all: [t["Status"]["State"] for t in all] == ["running"])
    id = task["Status"]["ContainerStatus"]["ContainerID"]
    side.names |= {id: "<task>", id[:12]: "<short task>"}
    return id


def attach_containers(side):
    host = {"NetworkMode": "front", "PortBindings": {"82/tcp": [{"HostPort": "8082"}]}}
    endpoints = {"EndpointsConfig": {"front": {"Aliases": ["alias"]}}}
    body = {**SLEEP, "ExposedPorts": {"82/tcp": {}}, "HostConfig": host}
    side.create("containers", "attached", {**body, "NetworkingConfig": endpoints})
    side.create("containers", "plain", {**SLEEP, "HostConfig": {"NetworkMode": "local"}})
    for name in ("attached", "plain"):
        side.note(f"start {name}", "POST", f"/containers/{name}/start")
    side.note("start again", "POST", "/containers/attached/start")
    for step, action, network, container in (
        ("connect to an overlay", "connect", "front", "plain"),
        ("connect to a bridge", "connect", "local", "attached"),
        ("connect twice", "connect", "front", "plain"),
        ("connect to a closed network", "connect", "closed", "plain"),
        ("connect to no network", "connect", "nowhere", "plain"),
        ("connect no container", "connect", "front", "nobody"),
        ("disconnect a stranger", "disconnect", "closed", "plain"),
    ):
        side.note(step, "POST", f"/networks/{network}/{action}", {"Container": container})


def look_at_containers(side, task):
    side.note("list", "GET", "/containers/json", all=1)
    for name in (task, "attached", "plain"):
        found = side.note(
            f"inspect {name[:12] if name != task else 'task'}", "GET", f"/containers/{name}/json"
        )
        path = f"/containers/{found['Config']['Hostname']}/json"
        side.note(f"host name of {found['Name'][1:4]}", "GET", path, only=lambda one: one["Id"])
    [front] = side.ask("GET", "/networks", name=["front"])[1]
    for step, query in {
        **{f"on {name}": {"network": [name]} for name in ("front", "closed", "ingress", "lan")},
        **{f"on {name}": {"network": [name]} for name in ("local", "none", "docker_gwbridge")},
        "on an id": {"network": [front["Id"]]},
        **{f"publishing {port}": {"publish": [port]} for port in ("8080", "8081", "8000-8090")},
        **{f"exposing {port}": {"expose": [port]} for port in ("81", "82/tcp", "82/udp")},
        "with a volume": {"volume": ["data"]},
        "tasks": {"is_task": ["true"]},
        "others": {"is_task": ["false"]},
        "running": {"status": ["running"]},
        "the last two": {"limit": 2},
        "before": {"before": ["plain"]},
    }.items():
        side.note(f"containers {step}", "GET", "/containers/json", only=names, **query)
    side.note("an unknown filter", "GET", "/containers/json", colour=["red"])


def look_at_the_rest(side):
    side.note("networks", "GET", "/networks", only=names)
    for name in ("front", "local", "lan", "bridge", "none", "nowhere"):
        side.note(f"network {name}", "GET", f"/networks/{name}")
    for step, query in {
        "by label": {"label": ["tier=1"]},
        "by driver": {"driver": ["bridge"]},
        "of the swarm": {"scope": ["swarm"]},
        "of the engine": {"scope": ["local"]},
        "by name": {"name": ["l"]},
        "built in": {"type": ["builtin"]},
    }.items():
        side.note(f"networks {step}", "GET", "/networks", only=names, **query)
    for name, driver in (("front", "bridge"), ("local", "overlay"), ("front", "overlay")):
        body = {"Name": name, "Driver": driver, "CheckDuplicate": True}
        side.note(f"a second {name} as {driver}", "POST", "/networks/create", body)
    for name in ("front", "local", "bridge", "nowhere"):
        side.note(f"remove network {name}", "DELETE", f"/networks/{name}")
    side.note("volumes", "GET", "/volumes")
    side.note("dangling volumes", "GET", "/volumes", dangling=["true"])
    side.note("remove a used volume", "DELETE", "/volumes/data")
    side.note("images", "GET", "/images/json", only=lambda all: [one["RepoTags"] for one in all])
    side.note("info", "GET", "/info", only=lambda info: {**info, "Swarm": None, "ID": None})

    def usage(all):
        return {
            "Images": len(all["Images"]),
            **{n: names(all[n]) for n in ("Containers", "Volumes")},
        }

    side.note("disk usage", "GET", "/system/df", only=usage)


def clean_up(side, began):
    side.note("disconnect", "POST", "/networks/front/disconnect", {"Container": "plain"})
    side.note("stop", "POST", "/containers/attached/stop")
    for name in ("attached", "plain"):
        path = f"/containers/{name}/json"
        side.note(f"{name} afterwards", "GET", path, only=lambda one: one["NetworkSettings"])
    side.note("prune containers", "POST", "/containers/prune")
    side.note("prune some networks", "POST", "/networks/prune", label=["old"])
    side.note("prune networks", "POST", "/networks/prune")
    side.note("prune volumes", "POST", "/volumes/prune")
    side.note("what is left", "GET", "/containers/json", only=names, all=1)

    def actions(events):
        return [f"{one['Action']} {one['Actor']['Attributes'].get('name')}" for one in events]

    period = {"since": f"{began:.3f}", "until": f"{time.time():.3f}"}
    for kind in ("container", "image"):
        side.note(f"{kind} events", "GET", "/events", only=actions, type=[kind], **period)


def play(side):
    began = time.time()
    try:
        task = set_up(side)
        attach_containers(side)
        look_at_containers(side, task)
        look_at_the_rest(side)
        clean_up(side, began)
    finally:
        side.ask("POST", "/swarm/leave", force=1)
    return side.flattened()


def test_responses_match_dockerd_swarm_mode():
    with ExitStack() as stack:
        real, behind = (stack.enter_context(engine("docker", has_network=True)) for _ in range(2))
        daemon = Daemon(behind)
        stack.callback(daemon.kill)
        version = min(real.ask("GET", "/version")["ApiVersion"], "1.52")  # the daemon's newest
        with ThreadPoolExecutor(2) as threads:
            sides = [RecordingClient(one.address, version) for one in (real, daemon)]
            theirs, ours = threads.map(play, sides)
    assert len(theirs) > 500
    known = KNOWN if version == "1.41" else KNOWN | KNOWN_AFTER_1_41
    unexplained = [
        f"{path}: Docker has {theirs.get(path)!r}, pyswarm {ours.get(path)!r}"
        for path in {**theirs, **ours}
        if theirs.get(path) != ours.get(path) and not any(fnmatchcase(path, one) for one in known)
    ]
    assert not unexplained, "\n".join(unexplained)
