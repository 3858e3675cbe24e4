"""Checks that the built API reference describes every public name.

``PYTHONPATH=tests python -m tidy.reference docs/_build/html/.doctrees`` raises if it does not. It
is not a test, so that the checks build the manual only once.
"""

from __future__ import annotations

import pickle
import re
import sys
from pathlib import Path

from sphinx.addnodes import desc

from pyswarm.model import ServiceOptions
from tidy.signatures import PUBLIC_MODULES, public_names


def check(built: Path) -> None:
    environment = pickle.loads((built / "environment.pickle").read_bytes())
    documented = environment.domaindata["py"]["objects"]

    # An object that has several public names is documented under one of them.
    public = {
        f"{module}.{name}": thing
        for module in PUBLIC_MODULES
        for name, thing in public_names(module).items()
        if name != "__version__"
    }
    found = {id(thing) for name, thing in public.items() if name in documented}
    absent = [name for name, thing in public.items() if id(thing) not in found]
    assert not absent, f"the reference lacks {absent}"
    assert "pyswarm.Services.get" in documented, "inherited methods are shown"
    assert "pyswarm.scheduler.Scheduler.upsert_task" in documented
    assert "pyswarm.scheduler.Scheduler.trim_shapes" not in documented, "internals are left out"
    assert {name for name in documented if name.endswith(".to_dict")} == {
        "pyswarm.model.Serializable.to_dict",
        "pyswarm.model.to_dict",
    }

    keywords = [f"pyswarm.model.ServiceOptions.{name}" for name in ServiceOptions.__annotations__]
    assert all(name in documented for name in keywords)
    text = pickle.loads((built / "api/pyswarm.model.doctree").read_bytes()).astext()
    assert "Supplementary groups of the user." in text, "keywords have their docstrings"
    assert " at 0x" not in text

    trees = [pickle.loads(path.read_bytes()) for path in built.glob("api/*.doctree")]
    entries = [entry for tree in trees for entry in tree.findall(desc)]
    undescribed = [one[0]["fullname"] for one in entries if not is_described(one)]
    assert not undescribed, f"these entries have no description: {undescribed}"
    unlinked = [tree["source"] for tree in trees if re.search(r"docs/\S+\.md", tree.astext())]
    assert not unlinked, f"these pages name a guide without a link: {unlinked}"


def is_described(entry) -> bool:
    paragraphs = [one.astext() for one in entry[-1].children if one.tagname == "paragraph"]
    return any(not text.startswith("Bases:") for text in paragraphs)


if __name__ == "__main__":
    check(Path(sys.argv[1]))
