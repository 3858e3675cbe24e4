"""The pages of the API reference list every public module and name.

``tidy/reference.py`` checks the built reference.
"""

from __future__ import annotations

import re
from pathlib import Path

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
