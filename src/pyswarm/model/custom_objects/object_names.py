"""How the names of an application's objects are stored and compared.

The store compares all names in lower case. A case-sensitive kind therefore stores its names
*escaped*, in a form in which different names stay different after that conversion. The form is
printable ASCII, and it keeps both prefixes and the order of code points, so indexes, pages and
grants work on it unchanged. It is part of the storage format.
"""

from __future__ import annotations

import re

from pyswarm.model.specs import ResourceSpec

# Each escape character is the lowest or highest of the range that it stands for.
_NEEDS_ESCAPE = re.compile(r'[^"-?\[-}]')
_ESCAPE = re.compile(r"@([@A-Za-z])|!([0-9a-f]{2})|~((?:0[0-9a-f]|10)[0-9a-f]{4})")


def _escape(match: re.Match[str]) -> str:
    if (character := match[0]) <= "!":
        return f"!{ord(character):02x}"
    return f"@{character}" if character <= "Z" else f"~{ord(character):06x}"


def _unescape(match: re.Match[str]) -> str:
    return match[1].upper() if match[1] else chr(int(match[2] or match[3], 16))


def unescaped(text: str) -> str:
    """Return the case-sensitive name that has this stored form or key."""
    return _ESCAPE.sub(_unescape, text)


def name_key(name: str, case_sensitive: bool) -> str:
    """Return the text by which a name or a prefix is compared and sorted."""
    return (_NEEDS_ESCAPE.sub(_escape, name) if case_sensitive else name).lower()


def key_of(spec: ResourceSpec) -> str:
    """Return the :func:`name_key` of a stored object."""
    return spec.name.partition("/")[2].lower()


def name_of(spec: ResourceSpec) -> str:
    """Return the name that the application gave to an object."""
    name = spec.name.partition("/")[2]
    return unescaped(name) if spec.case_sensitive else name


def stored_name(kind: str, name: str, case_sensitive: bool = False) -> str:
    """Return the name of the resource that holds an object."""
    return f"{kind}/{_NEEDS_ESCAPE.sub(_escape, name) if case_sensitive else name}"


def shown_name(name: str) -> str:
    """Return a name for a message. It is quoted if it has characters that a reader cannot see, or
    that could forge a line of a log."""
    return name if name and name.isprintable() and name == name.strip() else repr(name)


def full_name(spec: ResourceSpec) -> str:
    """Return ``Kind/name``, with the name that the application gave."""
    return unescaped(spec.name) if spec.case_sensitive else spec.name
