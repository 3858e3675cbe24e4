"""Every parser of external input, with valid inputs of any size.

``right`` holds valid inputs to corrupt, because random bytes rarely pass the first check.
``many(n)`` is an input with ``n`` parts, for ``python benchmarks features``.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import attrs

from parsers import state
from pyswarm._base.document import read_document
from pyswarm._core.docker_api.bodies import decode
from pyswarm._core.docker_api.convert import GoStruct
from pyswarm._core.docker_api.convert.services import service_spec_of
from pyswarm._core.docker_api.convert.shapes import SERVICE_SPEC
from pyswarm._core.docker_api.gojson import BadJson, parse_whole
from pyswarm._core.docker_api.messages import HttpRequest
from pyswarm._core.docker_api.versions import MAX_VERSION
from pyswarm._io.dataplane.dns import messages
from pyswarm._io.dataplane.dns.resolvconf import ResolvConf
from pyswarm._runtime.tls import frames, wire as tls_wire
from pyswarm._runtime.tls.wire import Lane
from pyswarm.ca import JoinToken
from pyswarm.compose import load_stack
from pyswarm.compose.dotenv import read_dotenv
from pyswarm.errors import SwarmError
from pyswarm.executors.container.images import parse_image
from pyswarm.model import Task, TaskSpec, parse, session
from pyswarm.model.settings.schedule import parse_schedule
from pyswarm.raft import wire
from pyswarm.raft.entry import Entry, EntryKind
from pyswarm.raft.message import AppendEntries, Heartbeat
from pyswarm.scheduler import Constraint
from pyswarm.scheduler.planfile import parse_plan
from pyswarm.secretstore import UnlockKey
from pyswarm.templating import expand

STACKS = Path(__file__).parents[1] / "golden" / "stacks"
FILES = [path.read_bytes() for path in sorted(STACKS.glob("*/*.yml"))]
DNS = bytes.fromhex("12340100000100000000000003776562076578616d706c650000010001")
NODE = b"  - {name: node-%d, cpus: 2, memory: 4GB, labels: {zone: a}}\n"
PLAN = b"""\
nodes:
  - {name: node-1, cpus: 2, memory: 4GB, labels: {zone: a}}
  - {name: node-2, cpus: 2, memory: 4GB, labels: {zone: b}}
services:
  - {name: web, replicas: 3, constraints: [node.labels.zone==a], reserve_memory: 1GB}
"""
SERVICE = {
    "Name": "web",
    "Labels": {"a": "b"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "nginx:1.25",
            "Env": ["A=1"],
            "Mounts": [{"Type": "volume", "Source": "data", "Target": "/var/lib"}],
        },
        "Resources": {"Limits": {"NanoCPUs": 10**9, "MemoryBytes": 2**30}},
        "Placement": {"Constraints": ["node.role==worker"]},
    },
    "Mode": {"Replicated": {"Replicas": 3}},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
}
TEMPLATE = b"{{if eq .Node.Role `manager`}}{{.Service.Name}}{{else}}{{.Task.Slot | print}}{{end}}"
SCOPE = {"Node": {"Role": "worker"}, "Service": {"Name": "web"}, "Task": {"Slot": 3}}
TOKEN = b"SWMTKN-1-" + b"0a" * 25 + b"-" + b"1b" * 12 + b"2"


class Parser(NamedTuple):
    read: Callable[[bytes], Any]
    right: list[bytes]
    refuses: tuple[type[Exception], ...] = (SwarmError,)
    many: Callable[[int], bytes] | None = None


def of_text(read: Callable[[str], Any]) -> Callable[[bytes], Any]:
    return lambda data: read(data.decode("utf-8", "replace"))


def stack(data: bytes) -> None:
    load_stack("shop", ["stack.yml"], env={"TAG": "1"}, read=lambda _: data, folder="/work")


def body(data: bytes) -> None:
    request = HttpRequest("POST", "/services/create", MAX_VERSION, body=data)
    request = attrs.evolve(request, headers={"content-type": "application/json"})
    service_spec_of(GoStruct(decode(request, SERVICE_SPEC)))


def framed(*contents: bytes) -> bytes:
    queue, sent = frames.SendQueue(), b""
    for content in contents:
        queue.put(Lane.COMMON, content)
    while queue:
        sent += queue.next_fragment()
    return sent


def entries(count: int) -> tuple[Entry, ...]:
    return tuple([Entry(6 + one, 3, EntryKind.NORMAL, b"data") for one in range(count)])


def assignments(count: int) -> bytes:
    tasks = tuple([Task(f"t{one}", "s1", TaskSpec()) for one in range(count)])
    return tls_wire.encode(session.Assignments("session", 1, True, tasks))


def services(count: int) -> bytes:
    """Return a stack file with ``count`` services."""
    return b"services:\n" + b"".join(
        b"  web%d: {image: nginx, ports: ['%d:80']}\n" % (one, 10_000 + one) for one in range(count)
    )


PARSERS = {
    "constraint": Parser(
        of_text(Constraint.parse),
        [
            b"node.labels.zone == a",
            b"node.labels.cores >= 8 or node.role != manager",
            b"engine.labels.os in (linux, bsd*)",
            b"services != db",
            b"node.labels.ssd not exists",
        ],
        many=lambda n: b" or ".join([b"node.labels.zone == a"] * n),
    ),
    "schedule": Parser(
        of_text(parse_schedule),
        [b"*/15 * * * *", b"0 9-17/2 * 1,6 mon-fri", b"@daily"],
    ),
    "stack file": Parser(stack, FILES, many=services),
    "plan file": Parser(
        lambda data: parse_plan(read_document(data, "plan.yml")),
        [PLAN],
        many=lambda n: b"nodes:\n%sservices: []\n" % b"".join([NODE % one for one in range(n)]),
    ),
    "environment file": Parser(
        lambda data: read_dotenv(data, ".env", {"HOME": "/root"}),
        [b"A=1\nexport B='two'\n# no\nC=\"${A}-${HOME:-x}\"\n"],
        many=lambda n: b"".join([b"A%d=${HOME}\n" % one for one in range(n)]),
    ),
    "JSON": Parser(
        parse_whole,
        [b'{"Name": "web", "Ports": [80, 1.5e3, null, "\\u00e9"]}'],
        (BadJson,),
        many=lambda n: json.dumps([{"Name": "web", "Ports": [80]}] * n).encode(),
    ),
    "API body": Parser(
        body,
        [json.dumps(SERVICE).encode()],
        many=lambda n: json.dumps(
            {**SERVICE, "Labels": {str(one): "" for one in range(n)}}
        ).encode(),
    ),
    "template": Parser(
        of_text(lambda text: expand(text, SCOPE)),
        [TEMPLATE, b"{{range $i, $x := .Node}}{{$x}}{{end}}", b"{{with .Task}}{{.Slot}}{{end}}"],
        many=lambda n: b"{{.Service.Name}} " * n,
    ),
    "join token": Parser(of_text(JoinToken.parse), [TOKEN]),
    "unlock key": Parser(of_text(UnlockKey.parse), [UnlockKey(bytes(32)).text.encode()]),
    "log file": Parser(state.read_segment, [state.SEGMENT_FILE], many=state.segment),
    "log record": Parser(state.read_record, state.RECORDS),
    "log entry": Parser(state.read_entry, state.TURNS, many=state.turn),
    "snapshot": Parser(state.read_snapshot, [state.SNAPSHOT], many=state.snapshot),
    "frames": Parser(
        lambda data: frames.FrameReader().feed(data),
        [framed(b"one", b"two" * 40_000)],
        many=lambda n: framed(*[b"message"] * n),
    ),
    "Raft message": Parser(
        wire.decode,
        [
            wire.encode(Heartbeat(1, 2, 3, 4, 5, 6)),
            wire.encode(AppendEntries(1, 2, 3, 4, 5, 3, entries(1), 5)),
        ],
        many=lambda n: wire.encode(AppendEntries(1, 2, 3, 4, 5, 3, entries(n), 5)),
    ),
    "node message": Parser(
        lambda data: tls_wire.decode(data),
        [tls_wire.encode(session.Heartbeat("session")), assignments(1)],
        many=assignments,
    ),
    "DNS question": Parser(messages.parse_question, [DNS], (messages.DnsError,)),
    "resolv.conf": Parser(
        of_text(ResolvConf.parse),
        [b"nameserver 10.0.0.2\nsearch a.example b\noptions ndots:2\n"],
        many=lambda n: b"nameserver 10.0.0.2\n" * n,
    ),
    "image name": Parser(
        of_text(parse_image), [b"registry.example:5000/team/web:1.25@sha256:" + b"0f" * 32]
    ),
    "published port": Parser(of_text(parse.parse_ports), [b"8080-8082:80-82/udp", b"53/udp"]),
    "mount": Parser(of_text(parse.parse_mount), [b"data:/var/lib:ro"]),
    "health check": Parser(
        of_text(parse.parse_healthcheck), [b"curl -f http://localhost/ || exit 1"]
    ),
    "size": Parser(of_text(parse.parse_bytes), [b"1.5GiB", b"512m"]),
}
