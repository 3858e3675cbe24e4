"""A service gives the same result on every backend, or is refused or warned about when it is
created. The table in docs/reference/executors.md says which, and these tests hold it to that."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import attrs
import pytest

from pyswarm._core.docker_api.client.versions import FIELDS_SINCE
from pyswarm.executors import CallableExecutor, ProcessExecutor
from pyswarm.executors.container.field_support import SINCE, honours
from pyswarm.executors.field_support import (
    FUNCTIONS,
    PROCESSES,
    UNKNOWN_MOUNTS,
    Support,
    as_ordinary_user,
    field_warnings,
    names,
)
from pyswarm.model import (
    ContainerSpec,
    Mount,
    MountType,
    ResourceRequirements,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.model.keywords.build import service_spec
from support.backend_table import CASES
from support.engines import engine

pytestmark = pytest.mark.long

TESTS = Path(__file__).parents[2]
PAGE = (TESTS.parent / "docs/reference/executors.md").read_text(encoding="utf-8")
SECTION = PAGE.partition("## Differences between backends")[2].partition("\n## ")[0]

BACKENDS = ("root", "unprivileged", "docker", "podman", "swarm")  # the table's columns
RELEASES = {(1, 42): "23.0", (1, 44): "25.0", (1, 45): "26.0", (1, 46): "27.0"}  # by API version
DOCKER_RELEASES = {**RELEASES, (1, 52): "29.0"}
ALIKE = {
    "isolation": Support.IGNORED,
    "mounts.consistency": Support.IGNORED,
    "privileges.credential_spec": Support.REJECTED,
}
"""The fields that the text below the table covers."""

AS_NOBODY = (
    *("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"),
    # The interpreter may lie in root's home directory, so this user may read everything.
    *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"),
    "--securebits=+no_setuid_fixup",
)


def documented_rows() -> Iterator[tuple[str, dict[str, str]]]:
    for line in re.findall(r"^\| `.*", SECTION, re.MULTILINE):
        settings, *cells = map(str.strip, line.strip("|").split("|"))
        for setting in settings.replace("`", "").split(", "):
            yield setting, dict(zip(BACKENDS, cells, strict=True))


TABLE = dict(documented_rows())


def documented(setting: str, backend: str) -> str:
    return TABLE[setting][backend] if setting in TABLE else "yes"


@attrs.frozen
class Column:
    backend: str
    cells: dict[str, Any]
    version: tuple[int, ...]
    """The release of the engine."""


@pytest.fixture(
    scope="module",
    params=[
        *BACKENDS[:2],
        *(pytest.param(name, marks=pytest.mark.release) for name in BACKENDS[2:]),
    ],
)
def column(request: pytest.FixtureRequest) -> Column:
    """Run all cases on one backend."""
    backend, is_root = request.param, os.geteuid() == 0
    if not shutil.which("busybox"):
        pytest.skip("busybox is not installed")
    if backend == "root" and not (is_root and os.access("/sys/fs/cgroup", os.W_OK)):
        pytest.skip("this needs root, with namespaces and cgroups")
    with ExitStack() as stack:
        directory = stack.enter_context(TemporaryDirectory(dir="/tmp"))
        os.chmod(directory, 0o777)
        command = [sys.executable, "-m", "support.backend_table", backend, directory]
        env = {**os.environ, "PYTHONPATH": str(TESTS), "HOME": directory}
        version = ""
        if backend == "unprivileged":
            command = [*(AS_NOBODY if is_root else ()), *command]
            env["PYSWARM_HOST_NETWORK"] = "1"  # whether or not the host allows rootless networking
        elif backend != "root":
            name = "podman" if backend == "podman" else "docker"
            options = ("--iptables=true",) if backend == "swarm" else ()  # for its routing mesh
            one = stack.enter_context(engine(name, has_network=name == "docker", options=options))
            command = [*one.beside, *command, one.address]
            version = one.ask("GET", "/version")["Version"]
            if backend == "swarm":
                body = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
                one.ask("POST", "/swarm/init", None, body)
                stack.callback(one.ask, "POST", "/swarm/leave", {"force": True})
        output = subprocess.run(command, env=env, stdout=subprocess.PIPE, check=True).stdout
    return Column(backend, json.loads(output), tuple(map(int, re.findall(r"\d+", version)[:2])))


@pytest.mark.parametrize("name", CASES)
def test_a_service_behaves_as_the_reference_says(column: Column, name: str) -> None:
    if column.backend == "swarm" and "ingress" in name and not os.path.exists("/proc/net/ip_vs"):
        pytest.skip("Docker's routing mesh needs IPVS, which this kernel lacks")
    case, cell = CASES[name], column.cells[name]
    promise = documented(case.setting, column.backend)
    if promise[0].isdigit():
        promise = "yes" if column.version >= tuple(map(int, promise.split("."))) else "rejected"
    if (column.backend, case.setting, promise) == ("swarm", "mounts.bind.create_mountpoint", "yes"):
        promise = "warning"  # as the text below the table says
    if name == "hosts-gateway" and column.backend == "podman" and column.version < (4, 7):
        assert "only from release 4.7" in cell["result"]
    elif promise == "yes":
        assert cell == {"result": case.expected, "refusal": "", "warnings": []}
    elif promise == "rejected":
        assert cell["refusal"] or any("rejects tasks" in text for text in cell["warnings"]), cell
        assert cell["result"] != case.expected
    else:
        assert promise == "warning" and cell["warnings"] and not cell["refusal"], cell
        if name == "volume-of-a-user":  # the image prepares its directory, as the warning advises
            assert cell["result"] == case.expected


def warnings_of(executor: object, **options: Any) -> str:
    return " ".join(field_warnings(service_spec("web", image="host", **options), executor))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"mounts": [Mount("/a", "b", MountType.IMAGE)]}, "rejects mounts of type image"),
        ({"sysctls": {"net.core.somaxconn": "9"}}, "rejects"),
        ({"sysctls": {"net.core.somaxconn": "9"}, "ports": [80]}, "rejects" * (os.geteuid() != 0)),
        ({"workdir": "/"}, ""),
    ],
)
async def test_a_process_node_warns_of_what_only_some_values_cause(options, expected) -> None:
    async with ProcessExecutor() as executor:
        text = warnings_of(executor, command=["true"], **options)
    assert expected in text and bool(text) == bool(expected)


def test_an_ignored_limit_of_zero_is_warned_about() -> None:
    task = TaskSpec(ContainerSpec("host"), resources=ResourceRequirements(swap_bytes=0))
    (warning,) = field_warnings(ServiceSpec("web", task), CallableExecutor({}))
    assert "resources.swap_bytes is not enforced" in warning


def test_the_table_has_every_field_that_an_executor_does_not_support() -> None:
    declared = {
        "root": PROCESSES,
        "unprivileged": as_ordinary_user(PROCESSES),
        "docker": honours(max(SINCE.values())),
        "podman": honours(max(SINCE.values()), is_podman=True),
    }
    tried = {case.setting for case in CASES.values()}
    assert set(TABLE) <= {*names(), *tried} and tried <= {"", *TABLE}
    for backend, table in declared.items():
        for name in set(names()) - set(ALIKE):
            promise = documented(name, backend)
            if table[name] is Support.REJECTED:
                assert promise == "rejected", (backend, name)
            elif table[name] is Support.IGNORED:
                is_warned = name.startswith(("resources.", "privileges.", "open_stdin"))
                assert promise == ("warning" if is_warned else "ignored"), (backend, name)
            elif backend == "docker" and name in SINCE:
                assert promise == RELEASES[SINCE[name]], name
            else:
                assert promise == "yes" or name in tried, (backend, name)
        assert {name: table[name] for name in ALIKE} == ALIKE
    assert all(f"`{name}`" in SECTION for name in (*ALIKE, *UNKNOWN_MOUNTS))


def test_the_table_has_every_field_that_older_docker_swarms_drop() -> None:
    documented_fields = {
        # `seccomp_mode` and `seccomp_profile` are one field of the API.
        (re.sub("_mode|_profile|_", "", setting.rpartition(".")[2]), cells["swarm"])
        for setting, cells in TABLE.items()
        if cells["swarm"][0].isdigit()
    }
    assert documented_fields == {
        (path.rpartition(".")[2].lower(), DOCKER_RELEASES[since])
        for since, paths in FIELDS_SINCE.items()
        for path in paths.split()
        if since > (1, 41)
    }


def test_the_reference_names_what_functions_support_and_reject() -> None:
    supported, rejected = re.search(r"Functions support (.*?)\. (.*?)\.", SECTION, re.S).groups()

    def top_level(support: Support) -> set[str]:
        return {name.partition(".")[0] for name in names() if FUNCTIONS[name] is support}

    assert set(re.findall(r"`(.*?)`", supported)) == top_level(Support.SUPPORTED) - {"resources"}
    assert set(re.findall(r"`(.*?)`", rejected)) == top_level(Support.REJECTED)
