"""Sphinx configuration. With the `docs` extra: `sphinx-build -W docs docs/_build/html`."""

from __future__ import annotations

import gc
import inspect
import re
import sys
from importlib import import_module
from importlib.metadata import version as installed_version
from pathlib import Path
from types import UnionType
from typing import Any, get_type_hints, is_typeddict

from sphinx.pycode import ModuleAnalyzer

from pyswarm import blocking
from pyswarm.exports import defining_module
from pyswarm.ioutil.operations import ApiObject
from pyswarm.sdk.sync import SyncProxy

gc.set_threshold(1_000_000)  # Sphinx keeps its trees, so frequent collections only cost time

project = "pyswarm"
author = "the pyswarm contributors"
release = version = installed_version("pyswarm-orchestrator")

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
myst_enable_extensions = ["colon_fence", "deflist"]
myst_heading_anchors = 4
exclude_patterns = ["_build"]
suppress_warnings = [
    "myst.xref_missing",  # links to files of the repository, outside the manual
    "ref.python",  # the built-in `type` in a signature also matches attributes of that name
]

autodoc_member_order = "bysource"
autodoc_default_options = {
    "members": True,
    "undoc-members": True,
    "show-inheritance": True,
    # Show inherited members, except for those of these classes.
    "inherited-members": "object,BaseException,OSError,AttributeError,dict,tuple,int,str,Enum",
}
autodoc_use_type_comments = False  # there are none, and looking for them is slow
python_use_unqualified_type_names = True
maximum_signature_line_length = 100

html_theme = "furo"
html_title = "pyswarm"


def public_objects(module: str) -> dict[str, Any]:
    """Return the exported objects, and load the lazy ones so that autodoc finds them."""
    found = import_module(module)
    objects = {name: getattr(found, name) for name in getattr(found, "__all__", ())}
    vars(found).update(objects)
    return objects


# The blocking classes are derived on first use, and their stub file lists them.
STUB = Path(blocking.__file__).with_suffix(".pyi").read_text(encoding="utf-8")
blocking.__all__ = ["Block", "Startable", "Stream", *re.findall(r"^class ([A-Z]\w+)", STUB, re.M)]

MODULES = sorted(page.stem for page in (Path(__file__).parent / "api").glob("*.rst"))
OBJECTS = {module: public_objects(module) for module in MODULES}

# A class that several modules export is documented once, in the module that it names as its own.
HOMES = {
    thing: thing.__module__
    for objects in OBJECTS.values()
    for thing in objects.values()
    if inspect.isclass(thing) and thing.__module__ in OBJECTS
}

for cls in HOMES:
    if is_typeddict(cls):  # show each keyword's type without the rule that it is annotated with
        cls.__annotations__ = get_type_hints(cls)
    # autodoc reads the docstrings of attributes from the source of the class's module.
    cls.__module__ = defining_module(cls)


def home_of(module: str, thing: Any) -> str:
    """Return the module on whose page ``thing`` is documented."""
    if inspect.isclass(thing):
        return HOMES.get(thing, module)
    if inspect.isfunction(thing):
        return next((one for one in reversed(MODULES) if thing in OBJECTS[one].values()), module)
    return module


def is_constant(thing: Any) -> bool:
    return not (inspect.isclass(thing) or inspect.isroutine(thing) or inspect.ismodule(thing))


def skip_reexport(app: Any, what: str, name: str, thing: Any, *_: object) -> bool | None:
    module = app.env.temp_data.get("autodoc:module")
    if what != "module" or name not in OBJECTS.get(module, ()):
        return None
    return True if is_constant(thing) or home_of(module, thing) != module else None


def list_reexports(
    app: Any, what: str, module: str, _: Any, options: Any, lines: list[str]
) -> None:
    if what != "module":
        return
    homes = {name: home_of(module, thing) for name, thing in OBJECTS.get(module, {}).items()}
    links = [f":obj:`~{home}.{name}`" for name, home in homes.items() if home != module]
    if links:
        lines += ["", f"You can also import these names from ``{module}``: {', '.join(links)}.", ""]


def list_constants(
    app: Any, what: str, module: str, _: Any, options: Any, lines: list[str]
) -> None:
    """Add the constants and type aliases that a package imports, which autodoc leaves out."""
    if what != "module":
        return
    for name, thing in OBJECTS.get(module, {}).items():
        if not is_constant(thing) or name.startswith("_"):
            continue
        lines += ["", f".. py:data:: {name}"]
        if isinstance(thing, int | float | str | UnionType):
            lines.append(f"   :value: {thing!r}")
        lines += ["", *(f"   {line}" for line in constant_docstring(name, thing)), ""]


def constant_docstring(name: str, thing: Any) -> list[str]:
    for source, module in list(sys.modules.items()):
        if not source.startswith("pyswarm.") or vars(module).get(name) is not thing:
            continue
        if found := ModuleAnalyzer.for_module(source).find_attr_docs().get(("", name)):
            return found
    return []


def hide_constructor(app: Any, what: str, name: str, thing: Any, *_: object) -> Any:
    """Collections and handles come from a ``Cluster``, so their constructors are not for users."""
    is_internal = what == "class" and issubclass(thing, ApiObject | SyncProxy)
    return ("", None) if is_internal and not name.endswith(".LocalSwarm") else None


def setup(app: Any) -> None:
    app.connect("autodoc-skip-member", skip_reexport)
    app.connect("autodoc-process-docstring", list_reexports)
    app.connect("autodoc-process-docstring", list_constants)
    app.connect("autodoc-process-signature", hide_constructor)
