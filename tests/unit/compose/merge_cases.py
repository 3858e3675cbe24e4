"""Pairs of stack files for every key of the tables, and what Docker's tools make of them.

Each key has *forms*, and each form has an earlier and a later value. They come from the key's
reader, or from ``FORMS`` if it needs special values. A case combines them in one way: the later
value is merged, overrides, resets, is null or empty, or belongs to a service that extends another.

A tool's answer is the one file that it prints for a case. pyswarm agrees with the tool if it loads
the same stack from that file as from the case's files.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Iterator
from itertools import product
from typing import Any, NamedTuple

from pyswarm.cli.stack import requests_of
from pyswarm.compose import Dialect, load_stack, values
from pyswarm.compose.deploy import memory
from pyswarm.compose.files import FILE
from pyswarm.compose.keys import Key
from pyswarm.errors import InvalidArgument
from support.stack_form import normal

FOLDER = "/app"
EXTENDED = ", extended"
SHELL = {"HOME": "/home/user", "FROM_SHELL": "shell", "OTHER": "other"}
BESIDE = {
    "one.env": "A=one\nB=one\n",
    "two.env": "B=two\nC=two\n",
    "refers.env": "REFERS=${A}-${OWN}\n",
    "one.txt": "one",
    "two.txt": "two",
}


class Tagged(NamedTuple):
    tag: str
    value: Any


RESET = Tagged("!reset", None)

TEXT = [("one", "two")]
LIST = [(["one", "both"], ["both", "two"])]
PAIRS = [({"A": "1", "B": "1"}, {"B": "2", "C": "2"}), (["A=1", "B=1"], ["B=2", "C=2"])]
FORMS_BY_READER = {
    values.text: TEXT,
    values.name: TEXT,
    values.texts: LIST,
    values.labels: PAIRS,
    values.flag: [(True, False)],
    values.whole_number: [(2, 3)],
    values.limit: [(20000, 30000)],
    values.seconds: [("10s", "1m")],
    values.size: [("64M", "128M")],
    memory: [("64M", "128M")],
    values.cpus: [("0.5", "1.5")],
    values.ratio: [(0.25, 0.5)],
    values.command: [("run 'a b'", "serve c"), (["run", "a b"], ["serve", "c"])],
}

ENV_FILES = [
    ("one.env", "two.env"),
    (["one.env"], ["two.env"]),
    (["one.env", "two.env"], ["one.env"]),
    ([{"path": "one.env"}], [{"path": "two.env"}, {"path": "no.env", "required": False}]),
]
FILE_USES = [
    (["one", "both"], ["both", "two"]),
    ([{"source": "one", "target": "/a"}], [{"source": "two", "target": "/a"}]),
    ([{"source": "one", "target": "/a"}], [{"source": "one", "target": "/b"}]),
    ([{"source": "both", "uid": "1"}], [{"source": "both", "gid": "2"}]),
]
OPTIONS = PAIRS[:1]
FORMS = {
    "image": [("one:1", "two:2")],
    "environment": [
        *PAIRS,
        ({"A": "1", "B": "1", "OTHER": "1"}, {"B": None, "OTHER": None}),
        (["A=1", "B=1", "OTHER=1"], ["A=", "B", "OTHER"]),
    ],
    "env_file": ENV_FILES,
    "label_file": ENV_FILES[:3],
    "working_dir": [("/one", "/two")],
    "stop_signal": [("SIGINT", "SIGQUIT")],
    "isolation": [("process", "hyperv")],
    "healthcheck.test": [("one", "two"), (["CMD", "one"], ["CMD", "two"])],
    "healthcheck.disable": [(True, False), (False, True)],
    "ports": [
        (["80:80", "81:81"], ["81:81", "82:82"]),
        (["80:80"], ["80:90"]),
        (["80:80"], ["90:80"]),
        (["53:53/udp", "70"], ["53:53", "71"]),
        ([{"target": 80, "published": 80}], [{"target": 80, "published": 80, "mode": "host"}]),
    ],
    "ports.target": [(80, 90)],
    "ports.published": [(80, 90), ("80-81", "81-82")],
    "ports.protocol": [("udp", "tcp")],
    "ports.mode": [("host", "ingress")],
    "ports.host_ip": [("127.0.0.1", "0.0.0.0")],
    "networks": [
        (["one", "both"], ["both", "two"]),
        ({"one": None, "both": {"aliases": ["a"]}}, {"both": None, "two": {"aliases": ["b"]}}),
        ({"both": {"aliases": ["a"]}}, {"both": {"driver_opts": {"b": "2"}}}),
    ],
    "networks.driver_opts": OPTIONS,
    "volumes": [
        (["one:/z", "both:/both:ro"], ["./two:/both", "two:/a"]),
        (
            [{"type": "volume", "source": "one", "target": "/both", "read_only": True}],
            [{"type": "volume", "source": "two", "target": "/both"}],
        ),
    ],
    "volumes.type": [("volume", "bind")],
    "volumes.target": [("/one", "/two")],
    "volumes.consistency": [("cached", "delegated")],
    "volumes.bind.propagation": [("shared", "slave")],
    "volumes.bind.recursive": [("disabled", "writable")],
    "volumes.tmpfs.size": [(1000, 2000)],
    "volumes.tmpfs.mode": [(700, 755)],
    **dict.fromkeys(("secrets", "configs"), FILE_USES),
    **{f"{kind}.target": [("/a", "/b")] for kind in ("secrets", "configs")},
    **{f"{kind}.{id}": [("1", "2")] for kind in ("secrets", "configs") for id in ("uid", "gid")},
    **{f"{kind}.mode": [(0o400, 0o440)] for kind in ("secrets", "configs")},
    "deploy": [({"replicas": 2}, {"endpoint_mode": "dnsrr"})],
    "deploy.mode": [("global", "replicated")],
    "deploy.endpoint_mode": [("dnsrr", "vip")],
    "deploy.resources.reservations.generic_resources": [
        tuple([{"discrete_resource_spec": {"kind": kind, "value": 1}}] for kind in ("gpu", "ssd"))
    ],
    "deploy.restart_policy.condition": [("none", "on-failure")],
    **{
        f"deploy.{config}.{key}": [pair]
        for config in ("update_config", "rollback_config")
        for key, pair in (
            ("failure_action", ("continue", "pause")),
            ("order", ("start-first", "stop-first")),
        )
    },
    "deploy.placement.constraints": [
        (["node.labels.a==1", "node.role==worker"], ["node.role==worker", "node.labels.a==2"])
    ],
    "deploy.placement.preferences": [
        ([{"spread": "node.labels.a"}], [{"spread": "node.labels.b"}])
    ],
    "depends_on": [
        (["one", "both"], ["both", "two"]),
        (
            {"one": {"condition": "service_started"}, "both": {"condition": "service_healthy"}},
            {"both": {"condition": "service_started"}, "two": {"condition": "service_healthy"}},
        ),
        ({"both": {"condition": "service_healthy"}}, {"both": {"required": False}}),
    ],
    "logging": [
        ({"driver": "one", "options": {"a": "1"}}, {"driver": "two", "options": {"b": "2"}}),
        ({"driver": "one", "options": {"a": "1"}}, {"options": {"b": "2"}}),
        ({"options": {"a": "1"}}, {"driver": "two"}),
    ],
    "logging.options": OPTIONS,
    "dns": [("1.1.1.1", "2.2.2.2"), (["1.1.1.1", "3.3.3.3"], ["3.3.3.3", "2.2.2.2"])],
    "dns_search": TEXT + LIST,
    "extra_hosts": [
        (["one:10.0.0.1", "both:10.0.0.1"], ["both:10.0.0.2", "two:10.0.0.2"]),
        ({"one": "10.0.0.1", "both": "10.0.0.1"}, {"both": "10.0.0.2", "two": "10.0.0.2"}),
        ({"both": ["10.0.0.1", "10.0.0.3"]}, ["both=10.0.0.2,10.0.0.4"]),
    ],
    **{key: [(["KILL", "CHOWN"], ["CHOWN", "MKNOD"])] for key in ("cap_add", "cap_drop")},
    "ulimits": [
        ({"nproc": 1, "nofile": 1}, {"nofile": 2, "core": 2}),
        ({"nofile": {"soft": 1, "hard": 3}}, {"nofile": {"soft": 2, "hard": 4}}),
    ],
    "oom_score_adj": [(100, -100)],
    "credential_spec": [({"file": "one"}, {"file": "two"})],
    "restart": [("on-failure:3", "always"), ("always", "no")],
    "memswap_limit": [("2G", "3G")],
    "mem_swappiness": [(10, 20)],
    "tmpfs": [("/one", "/two"), (["/one", "/both:size=1m"], ["/both:size=2m", "/two"])],
    "network_mode": [("host", "none")],
    "links": [(["one:a", "both:b"], ["both:b", "two:c"])],
    "security_opt": [
        (["no-new-privileges:true", "label=type:a"], ["label=type:b", "apparmor=unconfined"])
    ],
    "platform": [("linux/amd64", "linux/arm64")],
    # The keys of top-level sections begin with a slash.
    **{
        f"/{kind}.external": [(True, False), (False, True)]
        for kind in ("networks", "volumes", "secrets", "configs")
    },
    **{f"/{kind}.driver_opts": OPTIONS for kind in ("networks", "volumes", "secrets")},
    **{f"/{kind}.file": [("one.txt", "two.txt")] for kind in ("secrets", "configs")},
    **{f"/{kind}.environment": [("FROM_SHELL", "OTHER")] for kind in ("secrets", "configs")},
    "/networks.ipam.options": OPTIONS,
    "/networks.ipam.config": [
        ([{"subnet": "10.1.0.0/24"}], [{"subnet": "10.2.0.0/24"}]),
        (
            [{"subnet": "10.1.0.0/24", "gateway": "10.1.0.1"}],
            [{"subnet": "10.1.0.0/24", "ip_range": "10.1.0.0/25"}],
        ),
    ],
}
NOT_MERGED = ("extends", "/include", "/version")
"""Keys that apply to their own file."""

ITEMS = {
    "ports": {"target": 80, "published": 80},
    "volumes.bind": {"type": "bind", "source": "/one", "target": "/a"},
    "volumes.tmpfs": {"type": "tmpfs", "target": "/a"},
    "volumes": {"type": "volume", "source": "one", "target": "/a"},
    "secrets": {"source": "one"},
    "configs": {"source": "one"},
}
"""The required keys of a list's item, by the beginning of the paths that need them."""

NAMES = ("one", "two", "both")
DEFINED = {
    "networks": {"networks": {name: {} for name in NAMES}},
    "volumes": {"volumes": {name: {} for name in NAMES}},
    **{
        kind: {kind: {name: {"external": True} for name in NAMES}}
        for kind in ("secrets", "configs")
    },
    **{
        key: {"services": {name: {"image": "x", "volumes": [f"/{name}:/{name}"]} for name in NAMES}}
        for key in ("depends_on", "links", "volumes_from")
    },
}
DEFINED["credential_spec.config"] = DEFINED["configs"]
"""The objects that the first file defines for a key, by the beginning of its path."""

SIBLINGS = {
    "credential_spec.config": {"configs": ["one", "two"]},
    "memswap_limit": {"mem_limit": "1G"},
    "cpu_period": {"cpu_quota": 1},
    "volume_driver": {"volumes": ["/data"]},
    "/networks": {"networks": ["one"]},
    "/volumes": {"volumes": ["one:/a"]},
    "/secrets": {"secrets": ["one"]},
    "/configs": {"configs": ["one"]},
}
"""Further keys of the service, without which a key has no effect."""

SOURCES = ("file", "content", "environment", "driver")
WEB = {"image": "x"}
BOTH = {"env_file": "one.env", "environment": {"B": "own", "OWN": "own"}}
LABELS = {"label_file": "one.env", "labels": {"B": "own"}}
CHECKED = {"healthcheck": {"test": "one", "retries": 2}}
SEVERAL_KEYS = {
    "file after environment": (BOTH, {"env_file": "two.env"}),
    "environment after file": ({"env_file": "two.env"}, {"environment": {"B": "own", "C": None}}),
    "file between environments": (BOTH, {"env_file": "two.env"}, {"environment": {"B": "own"}}),
    "file is overridden": (BOTH, {"env_file": Tagged("!override", ["two.env"])}),
    "file is reset": (BOTH, {"env_file": "two.env"}, {"env_file": RESET}),
    "missing file is reset": ({"env_file": "no.env"}, {"env_file": RESET}),
    "environment is overridden": (BOTH, {"environment": Tagged("!override", {"C": "own"})}),
    "environment is reset": (BOTH, {"environment": RESET}),
    "variable of a file is reset": (BOTH, {"environment": {"A": RESET, "B": RESET}}),
    "file refers to earlier keys": (BOTH, {"env_file": "refers.env"}),
    "file refers to later keys": ({"env_file": "refers.env"}, BOTH),
    "label file after labels": (LABELS, {"label_file": "two.env"}),
    "labels are reset": (LABELS, {"labels": RESET}),
    "health check is disabled": (CHECKED, {"healthcheck": {"disable": True}}),
    "disabled check gets a test": ({"healthcheck": {"disable": True}}, CHECKED),
    "limit in two places": (
        {"mem_limit": "1G"},
        {"deploy": {"resources": {"limits": {"pids": 9}}}},
    ),
    "disabled check is enabled": (
        CHECKED,
        *({"healthcheck": {"disable": x}} for x in (True, False)),
    ),
    "escapes in a command": ({"command": r"""printf "%s\t%s\n" a\tb\ c '\t' "\d" ''"""},),
    "hash in a command": ({"command": "paint --color #fff"},),
    "operator in a command": ({"command": "one && two"},),
    "braces in a default": (
        {"environment": {"A": '${OTHER:-{"a":{"b":1}}}', "B": '${UNSET:-{"a":{}}}-${OTHER}'}},
    ),
    "template in a default": ({"hostname": "${OTHER:-{{.Node.ID}}}"},),
    "open brace in a default": ({"environment": {"A": "${OTHER:-a{b}", "B": "${UNSET:-a{b}"}},),
    "unset name server": ({"dns": ["1.1.1.1"]}, {"dns": "${UNSET}", "dns_search": "${UNSET}"}),
}
"""The service in each file, for rules that involve more than one key or more than two files."""

SHARED_OBJECTS = {
    "external is named again": ({"external": True}, None),
    "external gets a name": ({"external": True}, {"name": "two"}),
    "external gets a file": ({"external": True}, {"file": "one.txt"}),
    "named file becomes external": ({"name": "two", "file": "one.txt"}, {"external": True}),
    "file becomes a driver": ({"file": "one.txt"}, {"driver": "two"}),
}
"""The same for a secret."""


def yaml(value: Any) -> str:
    if isinstance(value, Tagged):
        return f"{value.tag} {yaml(value.value)}"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key}: {yaml(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(yaml, value))}]"
    return json.dumps(value)


def combined(*parts: dict[str, Any]) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for key, value in (item for part in parts for item in part.items()):
        are_mappings = isinstance(value, dict) and isinstance(result.get(key), dict)
        result[key] = combined(result[key], value) if are_mappings else value
    return result


def for_path(table: dict[str, Any], path: str) -> Any:
    return next((item for start, item in table.items() if f"{path}.".startswith(f"{start}.")), {})


def all_keys(keys: Any = None, start: str = "") -> Iterator[tuple[str, Key]]:
    if keys is None:
        keys = {**FILE["services"].keys, **{f"/{x}": FILE[x] for x in FILE if x != "services"}}
    for name, key in keys.items():
        if isinstance(key, Key) and start + name not in NOT_MERGED:
            yield start + name, key
            yield from all_keys(key.keys, f"{start}{name}.")


def forms(path: str, key: Key) -> list[tuple[Any, Any]]:
    """Return a key's forms. Those of a section have a different key in each file."""
    if path in FORMS or not key.keys:
        assert path in FORMS or key.read in FORMS_BY_READER, f"add {path!r} to FORMS"
        return FORMS.get(path) or FORMS_BY_READER[key.read]
    inner = [(name, one) for name, one in key.keys.items() if isinstance(one, Key)]
    inner = [(name, one) for name, one in inner if name != "external"]
    (first, first_key), (second, second_key) = inner[:2]
    earlier, later = forms(f"{path}.{first}", first_key), forms(f"{path}.{second}", second_key)
    return [({first: earlier[0][0]}, {second: later[0][1]})]


def nested(path: str, value: Any) -> dict[str, Any]:
    """Return a service or a top-level section that has ``value`` at ``path``."""
    first, *inner = path.removeprefix("/").split(".")
    for name in reversed(inner):
        value = {name: value}
    if path.startswith("/") or (first == "networks" and inner):
        return {first: {"one": value}}
    return {first: [for_path(ITEMS, path) | value] if first in ITEMS and inner else value}


def pairs_of_values(path: str, key: Key) -> Iterator[tuple[str, Any, Any]]:
    all_forms = list(enumerate(forms(path, key)))
    for (first, (earlier, _)), (second, (_, later)) in product(all_forms, repeat=2):
        yield f"merged {first}-{second}", earlier, later
    is_in_item = "." in path and path.partition(".")[0] in ITEMS
    if is_in_item:  # an item is replaced whole, so a tag within it has nothing to discard
        return
    for number, (earlier, later) in all_forms:
        yield f"repeated {number}", earlier, earlier
        yield f"overridden {number}", earlier, Tagged("!override", later)
    earlier, later = all_forms[0][1]
    yield "reset", earlier, RESET
    yield "reset with a value", earlier, Tagged("!reset", later)
    yield "null", earlier, None
    if not path.endswith(".content"):  # Compose does not print an empty content
        yield "empty", earlier, type(earlier)()
    # An entry of a mapping is named in the later file, whichever form the earlier file has.
    for mapping, _ in [form for _, form in all_forms if isinstance(form[0], dict)][:1]:
        for number, (earlier, _) in all_forms:
            name = list(mapping)[-1]
            yield f"entry reset {number}", earlier, {name: RESET}
            yield f"entry overridden {number}", earlier, {name: Tagged("!override", mapping[name])}


def numbered(*files: dict[str, Any]) -> dict[str, Any]:
    return {f"{number}.yml": file for number, file in enumerate(files, 1)}


def _cases() -> Iterator[tuple[str, dict[str, Any]]]:
    for path, key in all_keys():
        service, defined = WEB | for_path(SIBLINGS, path), for_path(DEFINED, path)
        if path.startswith(("/secrets", "/configs")) and path.split(".")[-1] not in SOURCES:
            defined = nested(f"{path.split('.')[0]}.file", "one.txt")
        for name, *two in pairs_of_values(path, key):
            earlier, later = (nested(path, value) for value in two)
            if path.startswith("/"):
                first = combined({"services": {"web": service}}, defined, earlier)
                yield f"{path}: {name}", numbered(first, later)
            else:
                yield from _of_service(f"{path}: {name}", defined, service | earlier, later)
    for name, (first, *others) in SEVERAL_KEYS.items():
        yield from _of_service(f"several: {name}", {}, WEB | first, *others)
    for name, two in SHARED_OBJECTS.items():
        earlier, later = ({"secrets": {"one": secret}} for secret in two)
        yield (
            f"/secrets: {name}",
            numbered({"services": {"web": WEB | SIBLINGS["/secrets"]}} | earlier, later),
        )
    first = {"services": {"web": WEB, "db": {**WEB, "user": "one"}}}
    for name, later in {
        "reset": RESET,
        "overridden": Tagged("!override", WEB),
        "null": None,
    }.items():
        yield f"/services: {name}", numbered(first, {"services": {"db": later}})


def _of_service(
    name: str, defined: dict[str, Any], first: dict[str, Any], *others: dict[str, Any]
) -> Iterator[tuple[str, dict[str, Any]]]:
    later = [{"services": {"web": other}} for other in others]
    yield name, numbered(combined({"services": {"web": first}}, defined), *later)
    if len(others) == 1:
        web = {"extends": {"file": "base.yml", "service": "base"}, **others[0]}
        files = {"1.yml": combined({"services": {"web": web}}, defined)}
        yield name + EXTENDED, files | {"base.yml": {"services": {"base": first}}}


def cases() -> dict[str, dict[str, str]]:
    """Return the text of each case's files, by their names."""
    return {
        name: {file: yaml(content) for file, content in files.items()} for name, files in _cases()
    }


def named(files: dict[str, str]) -> list[str]:
    """Return the files that a command names, as opposed to the one that ``extends`` names."""
    return [name for name in files if name != "base.yml"]


def loaded(files: dict[str, str], dialect: Dialect) -> Any:
    """Return what pyswarm would deploy for these files, or None if it rejects them."""

    def read(path: str) -> bytes:
        text = (BESIDE | files).get(path.removeprefix(f"{FOLDER}/"))
        if text is None:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return text.encode()

    paths = [f"{FOLDER}/{name}" for name in named(files)]
    try:
        stack = load_stack("shop", paths, env=SHELL, read=read, dialect=dialect, profiles="*")
    except InvalidArgument:
        return None
    requests = normal(json.loads(json.dumps(requests_of(stack))))
    for request in requests:  # Compose prints the hosts in sorted order
        container = request["body"].get("TaskTemplate", {}).get("ContainerSpec", {})
        container.get("Hosts", []).sort()
    return requests, stack.after
