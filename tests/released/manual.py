"""Finds the part of the imported package that its README, manual and examples show.

Code is matched by words and not by types, so the result errs on the side of too much: a member with
a docstring counts if any code has ``.name``, and a keyword if any code has ``name=``. An exported
name also counts if a shown signature mentions it. The generated reference is not read, because it
repeats ``__all__``.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, get_origin, is_typeddict

import attrs

from released import interfaces
from released.interfaces import MISSING, Shown, resolve
from tidy.signatures import is_ours

FENCE = re.compile(r"^ *(`{3,})[^\n]*\n(.*?)^ *\1", re.M | re.S)
EXAMPLE_SUFFIXES = (".py", ".sh", ".yml", ".yaml", ".service", ".toml")


class Member(NamedTuple):
    is_described: bool
    """Whether it has a docstring, or is an attribute of an exported class or of a record."""
    types: str


class Manual:
    """The code in the documentation of a source tree."""

    def __init__(self, root: Path) -> None:
        pages = [root / "README.md", *root.glob("docs/**/*.md"), *root.glob("examples/**/*.md")]
        texts = [page.read_text(encoding="utf-8") for page in sorted(pages)]
        blocks = [block for text in texts for _, block in FENCE.findall(text)]
        for path in sorted(root.glob("examples/**/*")):
            if path.suffix in EXAMPLE_SUFFIXES:
                blocks.append(path.read_text(encoding="utf-8"))
        prose = [FENCE.sub("", text) for text in texts]
        blocks += [line for text in prose for line in re.findall(r"^    (\S.*)", text, re.M)]
        self.prose = "\n".join(prose)
        self.spans: list[str] = [one for text in prose for one in re.findall(r"`([^`]+)`", text)]
        self.code = "\n".join([*blocks, *self.spans])
        modules = ["pyswarm", *sorted(page.stem for page in root.glob("docs/api/pyswarm.*.rst"))]
        paths = [f"{module}.{name}" for module in modules for name in resolve(module).__all__]
        self.exports = {path: resolve(path) for path in paths}

    def shown(self) -> Shown:
        names, keywords = self._signatures()
        words = self._words(r"\b(?:PYSWARM|DOCKER)_\w*[A-Z\d]\b|\bpyswarm\.[a-z][\w.-]*\w")
        extras = re.findall(r"`(\w+)`\s+extra\b", self.prose)
        extras += self._words(r"(?:pyswarm-orchestrator|['\"]\.)\[([\w,]+)\]")
        return {
            "names": _joined(names),
            "keywords": _joined({path: found for path, found in keywords.items() if found}),
            "commands": _joined(self._commands()),
            "strings": sorted(words & interfaces.strings() - names.keys()),
            "task_variables": sorted(words & interfaces.task_variables() - interfaces.strings()),
            "extras": sorted(interfaces.extras() & {*",".join(extras).split(",")}),
        }

    def _words(self, pattern: str) -> set[str]:
        return set(re.findall(pattern, self.code))

    def _commands(self) -> dict[str, set[str]]:
        flags = self._words(r"(?<![\w-])--?[a-zA-Z][\w-]*")
        # The prose leaves out "pyswarm" before a command of two words.
        short = {" ".join(["pyswarm", *span.split()[:2]]) for span in self.spans if " " in span}
        return {
            command: offered & flags
            for command, offered in interfaces.commands().items()
            if command in short or re.search(rf"{command}(?![\w-])", self.code)
        }

    def _names(self) -> set[str]:
        """Return the names that are imported, written with their path, or written alone."""
        paths = self._words(r"(?<![\w./-])pyswarm(?:\.\w+)+")
        for module, names in re.findall(r"from (pyswarm\S*) import (\([^)]*\)|[\w, ]+)", self.code):
            paths.update(f"{module}.{name}" for name in re.findall(r"(?<!as )\b\w+", names))
        # Labels and loggers have dotted names too, which may happen to be importable.
        modules = self._words(r"(?:import|-m) (pyswarm[\w.]*)")
        modules |= self.exports.keys() | {path.rpartition(".")[0] for path in self.exports}
        found = {path for path in paths if resolve(path) is not MISSING}
        found -= {path for path in found - modules if inspect.ismodule(resolve(path))}

        words = set(re.findall(r"(?<![\w.])[A-Z]\w+", "\n".join(self.spans)))
        words |= {span for span in self.spans if "_" in span}
        words |= self._words(r"(?<![\w.])\w+(?=\()")
        words |= self._words(r"(?:# |except |raises\(|errors\.)([A-Z][a-z]+[A-Z]\w+)")
        known = {(path.rpartition(".")[2], id(resolve(path))) for path in found}
        for path, value in self.exports.items():  # of several paths to one thing, the first counts
            *_, module, name = path.split(".")
            is_written = name in words or re.search(rf"\b{module}\.{name}\b", self.code)
            if is_written and module != "blocking" and (name, id(value)) not in known:
                found.add(path)
                known.add((name, id(value)))
        return found

    def _signatures(self) -> tuple[dict[str, set[str]], dict[str, set[str]]]:
        """Return the members of each shown name, and the keywords of each shown callable."""
        leading = {one[0] for span in self.spans if (one := re.match(r"\w+(?=$|[(=.\[:])", span))}
        accessed = leading | self._words(r"(?<=[\w)\]]\.)\w+|(?<=def )\w+")
        passed = leading | self._words(r"\b\w+(?==[^=])")
        # A member without a docstring counts only after a variable that is named like its class.
        pairs = {
            (left.lower(), right) for left, right in re.findall(r"(\w+)\.(?=(\w+))", self.code)
        }
        members: dict[str, set[str]] = {}
        keywords: dict[str, set[str]] = {}
        queue = self._names()
        while queue:
            value = resolve(path := queue.pop())
            members[path], types = set(), [_types_in(value)]
            keywords[path] = interfaces.keywords(value) & passed
            if inspect.isclass(value):
                types += [base.__name__ for base in value.__mro__]
                for name, member in self._members(value).items():
                    is_accessed = member.is_described and name in accessed
                    if is_accessed or (value.__name__.lower(), name) in pairs:
                        members[path].add(name)
                        types.append(member.types)
                        method = getattr(value, name, None)
                        keywords[f"{path}.{name}"] = interfaces.keywords(method) & passed
            queue |= {*self._exports_in(types, path)} - members.keys()
        return members, keywords

    def _exports_in(self, types: Iterable[str], user: str) -> Iterator[str]:
        """Yield the exported names in annotations, preferably from the module of their user."""
        for word in set(re.findall(r"\b[A-Z]\w+", " ".join(types))):
            paths = [one for one in self.exports if one.endswith(f".{word}")]
            paths = [one for one in paths if not one.startswith("pyswarm.blocking.")]
            nearest = f"{user.rpartition('.')[0]}.{word}"
            yield from [nearest] if nearest in paths else paths

    def _members(self, cls: type) -> dict[str, Member]:
        found: dict[str, Member] = {}
        for base in filter(is_ours, reversed(cls.__mro__)):
            is_exported = base is cls or any(base is one for one in self.exports.values())
            is_open = is_exported or attrs.has(base) or is_typeddict(base)
            attributes = interfaces.attributes(base)
            found |= {name: Member(is_open, types) for name, types in attributes.items()}
            for name in vars(base).keys() - attributes.keys():
                value = getattr(base, name, None)
                is_described = bool(value.__doc__) if callable(value) else is_exported
                if isinstance(value, property | cached_property):
                    is_described = bool(value.__doc__)
                    value = value.fget if isinstance(value, property) else value.func
                is_inherited = name in found and found[name].is_described
                found[name] = Member(is_described or is_inherited, _types_in(value))
        return {name: member for name, member in found.items() if not name.startswith("_")}


def _types_in(value: Any) -> str:
    """Return the text of a type alias, or of the annotations in a signature."""
    if get_origin(value) is not None:
        return str(value)
    signature = interfaces.signature(value)
    hints = [one.annotation for one in signature.parameters.values()]
    return " ".join(map(str, [*hints, signature.return_annotation]))


def _joined(table: dict[str, set[str]]) -> dict[str, str]:
    return {key: " ".join(sorted(table[key])) for key in sorted(table)}
