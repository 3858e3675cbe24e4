"""Finds changes that would break a program written against a released commit.

The released stubs are compared with stubs generated in the same way from the current package.
griffe does most of the comparison, and this module adds the checks that it lacks. Each finding
begins with the affected name.
"""

from __future__ import annotations

import ast
import tarfile
import warnings
from collections import defaultdict
from collections.abc import Iterator, Mapping
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

import griffe

from pyswarm.model.formats import FORMAT
from released.surface import definition, is_class


def broken(stubs: Mapping[str, str]) -> list[str]:
    """Return the breaking changes since the released ``stubs``, which are keyed by module."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # moved names may warn
        return list(_broken({name: tree(name, text) for name, text in stubs.items()}))


def _broken(released: Mapping[str, griffe.Module]) -> Iterator[str]:
    today = {name: imported(name) for name in released}
    known = {
        thing: name
        for module, then in released.items()
        for name in then.members
        if is_class(thing := getattr(today[module], name, None))
    }
    for module, then in released.items():
        now = today[module]
        if now is None:
            yield f"{module}: the module is gone"
            continue
        there = {name: getattr(now, name) for name in then.members if hasattr(now, name)}
        lines = []
        for name, member in then.members.items():
            if member.is_alias:
                home, _, original = member.target_path.rpartition(".")
                lines.append(f"from {home} import {original} as {name}")  # griffe resolves bases
                if name not in there or there.pop(name) is not getattr(today[home], original, None):
                    yield f"{module}.{name}: is not {member.target_path} any more"
        lines += [line for name, thing in there.items() for line in definition(name, thing, known)]
        yield from differences(then, tree(module, "\n".join(lines)))


def lost_properties(commit: Path) -> Iterator[str]:
    """Yield the properties that are no longer attributes of their class, where subclasses and
    ``mock.patch`` look for them. Stubs show a property like an attribute of instances, so this
    reads the release's source."""
    properties = defaultdict(set)
    with tarfile.open(commit / "sources.tar.xz") as archive:
        sources = [archive.extractfile(member).read() for member in archive]
    for source in sources:
        for cls in _classes(source) if b"@property" in source else ():
            for node in cls.body:
                if "property" in map(ast.unparse, getattr(node, "decorator_list", ())):
                    properties[cls.name].add(node.name)
    for stub in sorted(commit.glob("names/*.pyi")):
        for cls in _classes(stub.read_bytes()):
            offered = {node.targets[0].id for node in cls.body if isinstance(node, ast.Assign)}
            for name in sorted(offered & properties[cls.name]):
                with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                    now = getattr(imported(stub.stem), cls.name)
                if not hasattr(now, name):
                    yield f"{stub.stem}.{cls.name}.{name}"


def _classes(source: bytes) -> list[ast.ClassDef]:
    return [node for node in ast.parse(source).body if isinstance(node, ast.ClassDef)]


def tree(module: str, text: str) -> griffe.Module:
    """Parse a stub with griffe."""
    made = griffe.visit(module, filepath=Path(f"{module}.pyi"), code=text)
    assert isinstance(made, griffe.Module)
    return made


def imported(module: str) -> ModuleType | None:
    """The module, or None."""
    try:
        return import_module(module)
    except ModuleNotFoundError:
        return None


# -- one module


def differences(then: Any, now: Any) -> Iterator[str]:
    """Yield the breaking changes between two versions of a module."""
    yield from by_griffe(then, now)
    for name, member in then.members.items():
        if name in now.members and not member.is_alias:
            yield from beyond_griffe(member, now.members[name])


def by_griffe(then: Any, now: Any) -> Iterator[str]:
    """Yield the breaking changes that griffe finds in a module or class."""
    for one in griffe.find_breaking_changes(then, now):
        value = one.old_value or one.new_value
        place, change = "", ""
        if isinstance(value, griffe.Parameter):
            if value.kind is griffe.ParameterKind.var_keyword and _has_keywords(one.obj):
                continue  # an untyped **options whose keywords are now declared one by one
            if value.name == "format" and getattr(one.new_value, "default", "") == str(FORMAT):
                continue  # the default still means "the format of this version"
            is_retries = f"{one.obj.path}.{value.name}".endswith("FunctionCaller.options.retries")
            if is_retries and getattr(one.new_value, "default", "") == "None":
                continue  # the default still means "keep the caller's retries"
            is_cooldown = f"{one.obj.path}.{value.name}".endswith("Cluster.autoscale.cooldown")
            if is_cooldown and getattr(one.new_value, "default", "") == "None":
                continue  # the default still means 60 s, which the CPU rule may now cut short
            place = f"({value.name})"
            if one.kind is griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT:
                change = f": {one.old_value.default} -> {one.new_value.default}"
        yield f"{one.obj.path}{place}: {one.kind.value.lower()}{change}"


def _has_keywords(function: Any) -> bool:
    kinds = {one.kind for one in function.parameters}
    return griffe.ParameterKind.keyword_only in kinds or "blocking" in function.path


def beyond_griffe(then: Any, now: Any) -> Iterator[str]:
    """Yield changes that griffe misses: in bases, protocols, ``async`` and constants."""
    if then.is_class and now.is_class:
        lost = {str(one) for one in then.bases} - {str(one) for one in now.bases}
        yield from (f"{then.path}: is no {name} any more" for name in sorted(lost))
        if "Protocol" in map(str, then.bases):
            yield from (
                f"{one}, read backwards: programs implement it" for one in by_griffe(now, then)
            )
        for name, member in then.members.items():
            if name in now.members:
                yield from beyond_griffe(member, now.members[name])
    elif then.is_function and now.is_function:
        if "async" in then.labels ^ now.labels:
            yield f"{then.path}: is awaited {'no more' if 'async' in then.labels else 'now'}"
    elif then.is_attribute and now.is_attribute and not is_kept(then, now):
        yield f"{then.path}: was {then.value}, is {now.value}"


def is_kept(then: Any, now: Any) -> bool:
    """Return whether a constant is still compatible.

    Strings and enum members must be equal, tuples of strings may grow, and numbers may change.
    """
    if str(then.value) == str(now.value) or then.name == "__version__":
        return True
    old, new = (ast.literal_eval(str(one.value)) for one in (then, now))
    if isinstance(old, tuple) and all(isinstance(one, str) for one in old):
        return isinstance(new, tuple) and set(old) <= set(new)
    is_member = then.parent.is_class and "Enum" in map(str, then.parent.bases)
    return old == new if isinstance(old, str) or is_member else True
