"""Applies Git's ignore files and ``.pyswarmignore`` to the directories that ``code=`` ships."""

from __future__ import annotations

import os
import re
import string
from collections.abc import Callable, Sequence
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple
from unicodedata import normalize

import attrs

from pyswarm._io.host.paths import exists
from pyswarm.errors import InvalidArgument

IGNORE_FILE, GIT_IGNORE_FILE = ".pyswarmignore", ".gitignore"

BUNDLED_LIBRARIES = (".libs", ".dylibs")  # hidden directories that native wheels need

_POSIX_CLASSES = {  # pathspec does not know them
    "[:alnum:]": "a-zA-Z0-9",
    "[:alpha:]": "a-zA-Z",
    "[:blank:]": " \t",
    "[:digit:]": "0-9",
    "[:lower:]": "a-z",
    "[:space:]": " \t",
    "[:upper:]": "A-Z",
    "[:xdigit:]": string.hexdigits,
}


class _Rule(NamedTuple):
    """One line of an ignore file."""

    pattern: str
    is_negated: bool
    needs_directory: bool
    matches_path: Callable[[str], bool]
    matches_name: Callable[[str], bool]

    @property
    def name(self) -> str:
        return self.pattern.rpartition("/")[2]

    def fits_name(self, name: str, is_directory: bool) -> bool:
        return (is_directory or not self.needs_directory) and self.matches_name(name)

    def fits_path(self, path: str) -> bool:
        """Return whether the pattern names this very entry. pathspec also matches everything below
        a matching directory, whereas Git decides again at each level."""
        has_fixed_depth = "/" in self.pattern and "**" not in self.pattern
        if has_fixed_depth and path.count("/") != self.pattern.lstrip("/").count("/"):
            return False
        return self.matches_path(path)


class _IgnoreFile:
    """The rules of one file, the last one first."""

    def __init__(self, directory: str, rules: Sequence[_Rule]) -> None:
        self.directory, self.rules = directory, rules
        # A usual .gitignore has over a hundred lines, and every call lists the whole tree.
        self._for_name = lru_cache(8192)(
            lambda *entry: [rule for rule in rules if rule.fits_name(*entry)]
        )

    def matches(self, path: str, is_directory: bool) -> list[_Rule]:
        relative = normalize("NFC", path.removeprefix(self.directory)).lstrip(os.sep)
        candidates = self._for_name(os.path.basename(relative), is_directory)
        return [rule for rule in candidates if rule.fits_path(relative.replace(os.sep, "/"))]

    def sparing(self, item: Path) -> _IgnoreFile:
        """Return the file without the rules that name a directory on the way to ``item``."""
        way = [str(one) for one in (item, *item.parents) if Path(self.directory) in one.parents]
        spared = [rule for path in way for rule in self.matches(path, True)]
        rules = [rule for rule in self.rules if rule.is_negated or rule not in spared]
        return self if len(rules) == len(self.rules) else _IgnoreFile(self.directory, rules)


@attrs.frozen
class IgnoreRules:
    """The ignore files that apply in a directory, the innermost one first."""

    own: tuple[_IgnoreFile, ...] = ()
    git: tuple[_IgnoreFile, ...] = ()

    @classmethod
    def above(cls, item: str) -> IgnoreRules:
        """Return the rules that a directory inherits, from as far up as its repository's top. The
        caller has named it, so the rules that would leave it out as a whole do not count."""
        path = Path(item)
        top = next((one for one in (path, *path.parents) if exists(one / ".git")), None)
        rules = cls(git=_excludes_of(top) if top else ())
        for parent in reversed(path.parents):
            if top is None or parent.is_relative_to(top):
                rules = rules.within(str(parent))
        own, git = (tuple(one.sparing(path) for one in files) for files in (rules.own, rules.git))
        return cls(own, git)

    def within(self, directory: str, *, with_git: bool = True) -> IgnoreRules:
        """Return these rules with those of a directory's own files."""
        git = (*_read(directory, GIT_IGNORE_FILE), *self.git) if with_git else ()
        return IgnoreRules((*_read(directory, IGNORE_FILE), *self.own), git)

    def excludes(self, path: str, is_directory: bool, *, with_git: bool = True) -> bool:
        """Return whether an entry of a shipped directory is left out because of its name."""
        name = os.path.basename(path)
        if name == "__pycache__":
            return True
        is_hidden = name.startswith(".") and name not in BUNDLED_LIBRARIES
        for rule in _matching(self.own, path, is_directory):
            # A broad exception such as "!src/**" must not bring back .env or .git.
            if not (rule.is_negated and is_hidden) or rule.name.startswith("."):
                return not rule.is_negated
        if is_hidden or not with_git:
            return is_hidden
        return any(not rule.is_negated for rule in _matching(self.git, path, is_directory)[:1])

    def names(self, path: str) -> bool:
        """Return whether an exception in a ``.pyswarmignore`` spells out a file's name."""
        rules = _matching(self.own, path, False)
        return any(rule.is_negated and not re.search(r"[*?]", rule.name) for rule in rules)


def _matching(files: Sequence[_IgnoreFile], path: str, is_directory: bool) -> list[_Rule]:
    return [rule for file in files for rule in file.matches(path, is_directory)]


def _excludes_of(top: Path) -> tuple[_IgnoreFile, ...]:
    """Return a repository's ``info/exclude``, and its user's ``core.excludesFile``."""
    git = top / (_text(top / ".git").removeprefix("gitdir: ") or ".git")  # a file in a worktree
    git /= _text(git / "commondir")
    home = Path(os.path.expanduser("~"))
    user = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config", "git")
    config = "\n".join(map(_text, (user / "config", home / ".gitconfig", git / "config")))
    named = re.findall(r'(?im)^\s*excludesfile\s*=\s*"?([^"#;\n]*)', config)
    own = os.path.expanduser(named[-1].strip()) if named else user / "ignore"
    return (*_read(str(top), str(git / "info/exclude")), *_read(str(top), str(own)))


def _text(path: Path) -> str:
    is_readable = os.path.isfile(path) and os.access(path, os.R_OK)
    return os.fsdecode(path.read_bytes()).strip() if is_readable else ""


def _read(directory: str, name: str) -> list[_IgnoreFile]:
    """Return an ignore file for a directory in a list, which is empty if there is none."""
    if not os.path.isfile(path := os.path.join(directory, name)):
        return []
    try:
        return [_parse(directory, name, Path(path).read_bytes())]
    except (InvalidArgument, ValueError, re.error) as error:
        hint = "save it as UTF-8, in the syntax of .gitignore"
        raise InvalidArgument(f"{path} is not valid: {error}", hint=hint) from None


@lru_cache(64)
def _parse(directory: str, name: str, data: bytes) -> _IgnoreFile:
    from pyswarm._base.document.reader import decode

    if name == IGNORE_FILE or b"\0" in data:
        text = decode(data, name)
    else:  # Git compares bytes, so its files may have comments in any encoding
        text = data.decode(errors="surrogateescape").replace("\ufeff", "")
    rules = []
    for line in normalize("NFC", text).splitlines():  # macOS may decompose accents
        pattern = (line if line.endswith("\\ ") else line.rstrip()).removeprefix("!")
        if pattern.strip("/") and not line.startswith("#"):
            try:
                rules.append(_rule(pattern, line.startswith("!")))
            except ValueError, re.error:
                if name == IGNORE_FILE:  # for Git, a malformed pattern matches nothing
                    raise
    return _IgnoreFile(directory, rules[::-1])


def _rule(pattern: str, is_negated: bool) -> _Rule:
    from pathspec import GitIgnoreSpec  # slow to import

    for name, characters in _POSIX_CLASSES.items():
        pattern = pattern.replace(name, characters)
    path = pattern.rstrip("/")
    last = "/" + path.rpartition("/")[2]
    by_path, by_name = (GitIgnoreSpec.from_lines([text]) for text in (path, last))
    return _Rule(path, is_negated, path != pattern, by_path.match_file, by_name.match_file)
