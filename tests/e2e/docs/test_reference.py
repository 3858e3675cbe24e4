"""The API reference builds without warnings, and no public name is missing from it."""

from __future__ import annotations

import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm.model import ServiceOptions
from tidy.signatures import PUBLIC_MODULES, public_names

DOCS = Path(__file__).parents[3] / "docs"


def test_every_public_module_is_in_the_reference() -> None:
    pages = "".join(page.read_text() for page in DOCS.glob("api/*.rst"))
    assert {*PUBLIC_MODULES, "pyswarm.blocking"} <= {*re.findall(r"automodule:: (\S+)", pages)}


@pytest.mark.long
def test_every_public_name_is_documented(tmp_path: Path) -> None:
    pytest.importorskip("sphinx", reason="it needs the extra `docs`")
    command = [sys.executable, "-m", "sphinx", "-q", "-W", "-b", "dummy", DOCS, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    built = tmp_path / ".doctrees"
    documented = pickle.loads((built / "environment.pickle").read_bytes()).domaindata["py"][
        "objects"
    ]

    # An object that has several public names is documented under one of them.
    public = {
        f"{module}.{name}": thing
        for module in PUBLIC_MODULES
        for name, thing in public_names(module).items()
        if name != "__version__"
    }
    found = {id(thing) for name, thing in public.items() if name in documented}
    assert [name for name, thing in public.items() if id(thing) not in found] == []
    for module in ("pyswarm", "pyswarm.blocking"):
        assert f"{module}.Services.get" in documented, "inherited methods are shown"

    keywords = [f"pyswarm.model.ServiceOptions.{name}" for name in ServiceOptions.__annotations__]
    assert [name for name in keywords if name not in documented] == []
    text = pickle.loads((built / "api/pyswarm.model.doctree").read_bytes()).astext()
    assert "Supplementary groups of the user." in text, "keywords have their docstrings"
    assert " at 0x" not in text
