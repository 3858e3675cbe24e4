"""Clients and daemons of different releases understand each other."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

import pyswarm
from pyswarm.control.wire_classes import value_classes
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
