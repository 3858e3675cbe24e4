"""Records the interfaces of a commit, so that later commits can be checked against them.

    mkdir /tmp/COMMIT && git archive COMMIT | tar -x -C /tmp/COMMIT
    PYTHONPATH=/tmp/COMMIT/src python tests/released/record.py /tmp/COMMIT

This creates a folder beside this script, named after the commit. ``CONTRIBUTING.md`` defines
what a release offers. Then add the archives of ``stored.py`` and ``sources.py`` to the folder, and
list the commit in ``releases.py``.
"""

from __future__ import annotations

import ast
import inspect
import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from functools import reduce
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from pkgutil import walk_packages
from types import ModuleType
from typing import Any

import trio

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

# ruff: noqa: E402 - they are beside this script, which may run alone
from released import interfaces, surface
from support.documented import BLOCK, CONTINUED, OWN_TESTS

Offered = dict[str, dict[str, Any]]
"""The importable names and their objects, by module."""


def main(commit: Path) -> None:
    name = commit.name
    sources = [commit / "README.md", *commit.glob("docs/**/*.md"), *commit.glob("examples/*.py")]
    pages = [path.read_text(encoding="utf-8") for path in sources]
    pages += [path.read_text(encoding="utf-8") for path in commit.glob("docs/api/*.rst")]
    lines = {
        "commands.txt": interfaces.command_lines(),
        "requests.txt": interfaces.requests(),
        "filters.txt": interfaces.filters(),
        "variables.txt": trio.run(interfaces.variables),
        "verbs.pyi": interfaces.verbs(),
        "socket_values.txt": interfaces.socket_values(),
    }
    lines |= {str(path.relative_to(commit)): examples_of(path) for path in sources}
    found = stubs(offered(pages), "\n".join(pages))
    lines |= {f"names/{module}.pyi": each for module, each in found.items()}
    for folder in ("names", "docs", "examples"):
        (HERE / name / folder).mkdir(parents=True)
    for file, each in lines.items():
        if text := "\n".join(each):
            (HERE / name / file).parent.mkdir(exist_ok=True)
            (HERE / name / file).write_text(f"{text}\n", encoding="utf-8")
    shutil.copy(commit / "tests" / "golden" / "field_numbers.json", HERE / name / "fields.json")


def examples_of(path: Path) -> list[str]:
    """Return the code blocks of a page; of a program, or a page with its own test, every line."""
    text = path.read_text(encoding="utf-8")
    if path.suffix == ".md" and path.name not in OWN_TESTS:
        # The headings around a continued section show which blocks form one program.
        headings = r"|^## .*?$" if CONTINUED.search(text) else ""
        pattern = BLOCK.pattern + r"|^<!-- continued -->$" + headings
        return [one[0] for one in re.finditer(pattern, text, BLOCK.flags)]
    return text.splitlines()


def stubs(found: Offered, pages: str) -> dict[str, list[str]]:
    """Return the stub lines of each module. A re-exported name is defined at its shortest path."""
    known = {
        one: name
        for names in found.values()
        for name, one in names.items()
        if surface.is_class(one)
    }
    homes: dict[int, tuple[str, str]] = {}
    used = set(re.findall(r"\.([a-z]\w*)", pages))
    result: dict[str, list[str]] = {}
    for module in sorted(found, key=lambda name: (name.count("."), name)):
        lines = result[module] = []
        for name, thing in sorted(found[module].items()):
            home = homes.setdefault(id(thing), (module, name))
            if home != (module, name) and (surface.is_class(thing) or inspect.isfunction(thing)):
                lines.append(f"from {home[0]} import {home[1]} as {name}")
                continue
            unsaid = (
                surface.merely_set(thing) - used
                if surface.is_class(thing) and module != "pyswarm"
                else ()
            )
            hidden = {f"    {each} = {surface.ELSEWHERE}" for each in unsaid}
            lines += [one for one in surface.definition(name, thing, known) if one not in hidden]
    return result


# -- the public names


def offered(pages: list[str]) -> Offered:
    """Return the public API: names in ``__all__`` or the docs, and the classes that they expose."""
    found: Offered = {}
    house = import_module("pyswarm")
    below = [one.name for one in walk_packages(house.__path__, "pyswarm.") if one.ispkg]
    for name in ("pyswarm", *below):
        package = import_module(name)
        if hasattr(package, "__all__"):  # internal packages have none
            found[name] = {each: getattr(package, each) for each in package.__all__}
    things = [thing for names in found.values() for thing in names.values()]
    modules = {thing.__name__ for thing in things if inspect.ismodule(thing)}
    for dotted in sorted(modules.union(*map(named_in, pages))):
        module, _, name = dotted.rpartition(".")
        thing = getattr(import_module(module), name, None) if is_module(module) else None
        if is_module(dotted) and (thing is None or inspect.ismodule(thing)):
            found.setdefault(dotted, own_names(import_module(dotted)))
        elif thing is not None:
            found.setdefault(module, {})[name] = thing
    for cls in given_by(found["pyswarm"].values()):
        if not any(cls in names.values() for names in found.values()):
            found.setdefault(cls.__module__, {})[cls.__name__] = cls
    # An internal package offers only what an example imports from it.
    imported = {name for page in pages for name in imported_in(page)}
    for module in filter(is_internal, found):
        names = found[module].items()
        found[module] = {name: one for name, one in names if f"{module}.{name}" in imported}
    return {module: names for module, names in found.items() if names}


def is_internal(module: str) -> bool:
    """Return whether a module is in a package whose docstring says so."""
    package = import_module(import_module(module).__package__ or module)
    return (package.__doc__ or "").startswith("Internal")


IMPORT = re.compile(r"^\s*from (pyswarm[\w.]*) import (?:\(([^)]*)\)|([\w, ]+))", re.M)


def imported_in(page: str) -> Iterator[str]:
    """Yield the dotted names that a page's code imports."""
    for module, *names in IMPORT.findall(page):
        yield from (
            f"{module}.{one.split()[0]}" for one in "".join(names).split(",") if one.strip()
        )


def named_in(page: str) -> Iterator[str]:
    """Yield what a page's code imports, and the dotted names in its prose and code."""
    yield from imported_in(page)
    rest = re.sub(r"python -m \S+", "", IMPORT.sub("", page))  # a command, whatever is behind it
    yield from re.findall(r"\bpyswarm(?:\.[A-Za-z]\w*)+", rest)


def is_module(name: str) -> bool:
    """Return whether a module with this name exists."""
    try:
        return find_spec(name) is not None
    except ModuleNotFoundError:  # the parent is not a package
        return False


def own_names(module: ModuleType) -> dict[str, Any]:
    """Return the public names that a module defines itself."""
    lines = ast.parse(inspect.getsource(module)).body
    targets = [target for line in lines for target in getattr(line, "targets", [])]
    targets += [line.target for line in lines if isinstance(line, ast.AnnAssign)]
    constants = {target.id for target in targets if isinstance(target, ast.Name)}
    return {
        name: thing
        for name, thing in vars(module).items()
        if not name.startswith("_")
        and (name in constants or getattr(thing, "__module__", "") == module.__name__)
    }


# -- the classes that they expose


def given_by(things: Iterable[Any]) -> list[type]:
    """Return the classes that these return or hold by their annotations, recursively."""
    found = {id(one): one for one in things}
    todo = list(found.values())
    while todo:
        for cls in annotated(todo.pop()):
            if id(cls) not in found:
                found[id(cls)] = cls
                todo.append(cls)
    return [one for one in found.values() if inspect.isclass(one)]


def annotated(thing: Any) -> Iterator[type]:
    """Yield the pyswarm classes in a function's return type, or in a class's annotations."""
    places = [one for one in getattr(thing, "__mro__", ()) if is_ours(one)]
    kept = [one for place in places for name, one in vars(place).items() if name[0] != "_"]
    functions = [thing, *(getattr(one, "fget", getattr(one, "__func__", one)) for one in kept)]
    said = [
        (surface.defining_module(place), getattr(one, "__forward_arg__", one))
        for place in places
        for one in place.__annotations__.values()
    ]
    for one in filter(inspect.isfunction, functions):
        said.append((one.__module__, one.__annotations__.get("return")))
    for module, annotation in said:
        for word in re.findall(r"[A-Za-z_][\w.]*", str(annotation)):
            start: Any = sys.modules[module]
            cls = reduce(lambda found, part: getattr(found, part, None), word.split("."), start)
            if is_ours(cls):
                yield cls


def is_ours(thing: Any) -> bool:
    """Whether it is a class of pyswarm."""
    return inspect.isclass(thing) and thing.__module__.startswith("pyswarm")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
