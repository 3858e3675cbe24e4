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
    assert {*PUBLIC_MODULES, "pyswarm.blocking"} <= {*re.findall(r"module:: (\S+)", pages)}


def test_every_name_of_pyswarm_is_on_the_page_of_its_subject() -> None:
    pages = "".join(page.read_text() for page in DOCS.glob("api/*.rst"))
    listed = set(re.findall(r"^\.\. (?:autoclass|autofunction|constant):: (\w+)$", pages, re.M))
    elsewhere = [public_names(module).values() for module in PUBLIC_MODULES - {"pyswarm"}]
    known = {id(thing) for things in elsewhere for thing in things}
    own = {name for name, thing in public_names("pyswarm").items() if id(thing) not in known}
    assert own - listed == {"__version__"}, "add the name to a page in docs/api"


@pytest.mark.long
def test_every_public_name_is_documented(tmp_path: Path) -> None:
    pytest.importorskip("sphinx", reason="it needs the extra `docs`")
    from sphinx.addnodes import desc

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
    assert "pyswarm.Services.get" in documented, "inherited methods are shown"
    assert {name for name in documented if name.endswith(".to_dict")} == {
        "pyswarm.model.Serializable.to_dict",
        "pyswarm.model.to_dict",
    }

    keywords = [f"pyswarm.model.ServiceOptions.{name}" for name in ServiceOptions.__annotations__]
    others = [name.rpartition(".")[2] for name in keywords if name not in documented]
    assert others == ["dir", "force_update"], "api.md lists the other spellings"
    text = pickle.loads((built / "api/pyswarm.model.doctree").read_bytes()).astext()
    assert "Supplementary groups of the user." in text, "keywords have their docstrings"
    assert " at 0x" not in text

    trees = [pickle.loads(path.read_bytes()) for path in built.glob("api/*.doctree")]
    entries = [entry for tree in trees for entry in tree.findall(desc)]
    assert [one[0]["fullname"] for one in entries if not is_described(one)] == []
    assert [tree["source"] for tree in trees if re.search(r"docs/\S+\.md", tree.astext())] == []


def is_described(entry) -> bool:
    paragraphs = [one.astext() for one in entry[-1].children if one.tagname == "paragraph"]
    return any(not text.startswith("Bases:") for text in paragraphs)
