"""Sphinx configuration. With the `docs` extra: `sphinx-build -W docs docs/_build/html`."""

from __future__ import annotations

import gc
import inspect
import re
import sys
from importlib import import_module
from itertools import product
from pathlib import Path
from types import UnionType, get_original_bases
from typing import Any, get_args, get_type_hints, is_typeddict

from sphinx.pycode import ModuleAnalyzer
from sphinx.util.docutils import SphinxDirective

import pyswarm
from pyswarm._api.sdk.operations import ApiObject
from pyswarm._base.exports import defining_module
from pyswarm.model import ServiceOptions

HERE = Path(__file__).parent

gc.set_threshold(1_000_000)  # Sphinx keeps its trees, so frequent collections only cost time

project = "pyswarm"
author = "the pyswarm contributors"
release = version = pyswarm.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.autosummary", "sphinx.ext.napoleon"]
autosummary_generate = False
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
    "show-inheritance": True,
    # Show inherited members, except for those of these classes.
    "inherited-members": "object,BaseException,OSError,AttributeError,dict,tuple,int,str,Enum,"
    "BaseEventLoop,AbstractEventLoop",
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


MODULES = ["pyswarm", *sorted(page.stem for page in (HERE / "api").glob("pyswarm.*.rst"))]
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
        if is_constant(thing) and not name.startswith("_"):
            lines += constant_entry(name, thing)


class Constant(SphinxDirective):
    """``.. constant:: NAME`` documents a constant or type alias of ``pyswarm``."""

    required_arguments = 1

    def run(self) -> list[Any]:
        (name,) = self.arguments
        return self.parse_text_to_nodes("\n".join(constant_entry(name, getattr(pyswarm, name))))


def constant_entry(name: str, thing: Any) -> list[str]:
    lines = ["", f".. py:data:: {name}"]
    if isinstance(thing, int | float | str | UnionType):
        lines.append(f"   :value: {thing!r}")
    return [*lines, "", *(f"   {line}" for line in constant_docstring(name, thing)), ""]


def constant_docstring(name: str, thing: Any) -> list[str]:
    for source, module in list(sys.modules.items()):
        if not source.startswith("pyswarm."):
            continue
        # A package may export a constant under a longer name than the one it is defined with.
        for own in (one for one, value in vars(module).items() if value is thing):
            found = ModuleAnalyzer.for_module(source).find_attr_docs().get(("", own))
            if found and name.endswith(own):
                return found
    return []


def hide_constructor(app: Any, what: str, name: str, thing: Any, *_: object) -> Any:
    """Collections and handles come from a ``Cluster``, so their constructors are not for users."""
    is_internal = what == "class" and issubclass(thing, ApiObject)
    return ("", None) if is_internal and not name.endswith(".LocalSwarm") else None


def skip_repetition(app: Any, what: str, name: str, *_: object) -> bool | None:
    """Leave out inherited members that Sphinx would show again under each subclass."""
    owner = app.env.temp_data.get("autodoc:class")
    is_repeated = name == "to_dict" and owner != "Serializable"
    is_inherited = owner == "ServiceChanges" and name in ServiceOptions.__annotations__
    is_skipped = is_repeated or is_inherited or owner == "FrozenDict"
    return True if what != "module" and is_skipped else None


# The members that a program uses. The others serve only the scheduler's own modules.
SCHEDULER_MEMBERS = {
    "Scheduler": "upsert_node remove_node upsert_service remove_service upsert_task remove_task "
    "upsert_network remove_network schedule reschedule is_due due_at dump load",
    "NodeInfo": "node id name labels address ready tasks active_tasks nano_cpus memory_bytes "
    "generic units ports free free_shares",
    "TaskGroup": "service_id service_name service_labels slot task tasks shape policy cluster "
    "max_replicas count_on",
    "Constraint": "parse text key value equal matches",
    "Units": "kind names total free remainders largest_share",
    "Demand": "scarce typical",
}


def skip_internals(app: Any, what: str, name: str, *_: object) -> bool | None:
    if name.startswith("pytest_"):  # hooks, which are exported only for pytest
        return True
    if what == "module" or app.env.docname != "api/pyswarm.scheduler":
        return None
    shown = SCHEDULER_MEMBERS.get(app.env.temp_data.get("autodoc:class"))
    return True if shown and name not in shown.split() else None


def add_error_code(app: Any, what: str, name: str, thing: Any, _: Any, lines: list[str]) -> None:
    if what == "exception" and isinstance(getattr(thing, "code", None), str):
        lines += ["", f"Its ``code`` is ``{thing.code!r}``.", ""]


def attribute_docstrings(cls: type) -> dict[tuple[str, str], list[str]]:
    """Return autodoc's own table of the attribute docstrings in the module of ``cls``."""
    return ModuleAnalyzer.for_module(cls.__module__).find_attr_docs()


def borrow_docstrings(app: Any) -> None:
    """Describe the attributes that a handle forwards from its value, and the keywords that a
    ``TypedDict`` inherits. autodoc finds neither."""
    for cls in HOMES:
        if is_typeddict(cls):
            sources = typeddict_bases(cls)
        elif issubclass(cls, pyswarm.Handle):
            sources = [one for one in get_args(cls.__orig_bases__[0]) if inspect.isclass(one)]
        else:
            continue
        for source, name in product(sources, cls.__annotations__):
            found = attribute_docstrings(source).get((source.__name__, name))
            if isinstance(forwarded := getattr(source, name, None), property):
                found = (inspect.getdoc(forwarded) or "").splitlines()
            if found:
                attribute_docstrings(cls).setdefault((cls.__name__, name), found)


def typeddict_bases(cls: type) -> list[type]:
    """Return all bases of a ``TypedDict``."""
    bases = [base for base in get_original_bases(cls) if is_typeddict(base)]
    return [*bases, *(one for base in bases for one in typeddict_bases(base))]


def link_pages(app: Any, what: str, name: str, thing: Any, options: Any, lines: list[str]) -> None:
    """Turn ``docs/how-to/locks.md``, which readers of the source can follow, into a link."""
    lines[:] = [re.sub(r"`*docs/([\w/-]+)\.md(#[\w-]+)?`*", r":doc:`/\1`", line) for line in lines]


def setup(app: Any) -> None:
    app.add_directive("constant", Constant)
    app.connect("autodoc-skip-member", skip_repetition)
    app.connect("autodoc-skip-member", skip_internals)
    app.connect("autodoc-process-docstring", add_error_code)
    app.connect("builder-inited", borrow_docstrings)
    app.connect("autodoc-process-docstring", link_pages, priority=600)
    app.connect("autodoc-skip-member", skip_reexport)
    app.connect("autodoc-process-docstring", list_reexports)
    app.connect("autodoc-process-docstring", list_constants)
    app.connect("autodoc-process-signature", hide_constructor)
