"""Clients and daemons of different releases understand each other."""

from __future__ import annotations

import ast
import subprocess
import sys
import textwrap
from pathlib import Path

import attrs
import pytest

import pyswarm
from pyswarm.control import additions
from pyswarm.control.codec import DEFAULT_PEER_FORMAT
from pyswarm.control.wire_classes import value_classes
from pyswarm.model.formats import FORMAT
from released.test_mixed_versions import FORMATS, HERE, program, release  # noqa: F401 - a fixture

PEER = HERE / "socket_peer.py"
TODAY = Path(pyswarm.__file__).parents[1]


@pytest.mark.parametrize("commit", FORMATS)
def test_values_keep_their_names_and_fields(commit: str) -> None:
    for line in (HERE / commit / "socket_values.txt").read_text().splitlines():
        name, *released = line.split()
        assert name in value_classes(), (
            "a renamed class keeps its old name in wire_classes._RENAMED"
        )
        if not released:
            continue  # an enumeration
        fields = attrs.fields(value_classes()[name])
        assert [field.name for field in fields[: len(released)]] == released, name
        for field in fields[len(released) :]:
            assert field.default is not attrs.NOTHING, f"{name}.{field.name} needs a default"
            if FORMATS[commit] >= 2:  # format 2 added fields without saying so
                since = field.metadata.get("since", 1)
                assert since > FORMATS[commit], f"{name}.{field.name} needs metadata=since(…)"


FORMAT_3_KEYWORDS = {"affinities", "function", "gang", "priority", "ready", "sticky", "tolerations"}
"""The stubs of format 2 hide most keywords behind ``**options``, so they do not show these."""


def offered(verbs: str) -> set[str]:
    """Return the names of the methods in a stub, and of their keywords."""
    names = set()
    for target in ast.parse(verbs).body:
        for method in target.body:
            name, parameters = f"{target.name}.{method.name}", method.args
            keywords = [one.arg for one in (*parameters.args, *parameters.kwonlyargs)]
            keywords += ["**"] if parameters.kwarg else []
            names |= {name, *(f"{name}:{keyword}" for keyword in keywords)}
    return names


def test_clients_know_the_release_that_added_each_method(rewrite: bool) -> None:
    stubs = {format: (HERE / one / "verbs.pyi").read_text() for one, format in FORMATS.items()}
    # In this process, other tests may have defined further targets.
    script = "from released.interfaces import verbs; print(*verbs(), sep='\\n')"
    command = [sys.executable, "-c", script]
    stubs[FORMAT] = subprocess.check_output(command, cwd=HERE.parent, text=True)
    added = {}
    for format in range(DEFAULT_PEER_FORMAT + 1, FORMAT + 1):
        before, added[format] = offered(stubs[format - 1]), []
        for name in sorted(offered(stubs[format]) - before):
            method, _, keyword = name.partition(":")
            is_hidden = f"{method}:**" in before and keyword not in FORMAT_3_KEYWORDS
            if not keyword or (method in before and not is_hidden):
                added[format].append(name)
    if rewrite:
        path = Path(additions.__file__)
        text = path.read_text().partition("ADDITIONS = ")[0] + "ADDITIONS = {\n"
        for format, names in added.items():
            lines = textwrap.indent(textwrap.fill(" ".join(names), 92), " " * 8)
            text += f'    {format}: """\n{lines}\n    """,\n'
        path.write_text(text + "}\n")
    else:
        listed = {format: names.split() for format, names in additions.ADDITIONS.items()}
        assert listed == added, "run this test with --rewrite"


@pytest.mark.long
@pytest.mark.parametrize("old", ["client", "daemon"])
async def test_old_and_new_interoperate(release: Path, old: str, tmp_path: Path) -> None:  # noqa: F811
    checkers = release / "pyswarm" / "sim" / "checkers"  # the archive lacks the simulator
    checkers.mkdir(parents=True, exist_ok=True)
    (checkers / "state.py").touch()
    client, daemon = (release, TODAY) if old == "client" else (TODAY, release)
    # A format 1 client cannot be told from a format 2 one, whose Status has more fields.
    flags = ["basic"] if FORMATS.get(client.name) == 1 else []
    async with program(daemon, PEER, "daemon", tmp_path) as server:
        assert await server.line() == "ready"
        async with program(client, PEER, "client", tmp_path, *flags) as user:
            assert await user.line() == "done"
