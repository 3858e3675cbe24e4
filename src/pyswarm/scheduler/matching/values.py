"""Tests of values in constraints: strings, patterns, addresses, numbers and versions."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Sequence
from operator import ge, gt, le, lt
from typing import Protocol

import attrs

from pyswarm.model.caching import string_cache

PARSED_MAX = 4096  # cached constraints and addresses: more than most swarms have

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

Version = tuple[tuple[int, ...], bool]
"""The numbers of a version without trailing zeros, and whether it is a final release."""

ORDERS: dict[str, Callable[[Version, Version], bool]] = {"<=": le, ">=": ge, "<": lt, ">": gt}
"""The operators that compare numbers and versions; two-character operators come first."""

# The numbers may be followed by the suffix of a build or distribution ("-21-amd64"), or by a word
# that marks a pre-release.
VERSION_PATTERN = re.compile(r"v?(-?\d+(?:\.\d+)*)(?:[-+~_.]?([a-z]+)[-.]?\d*.*|[-+~_].*)?", re.I)
EARLY = ("a", "alpha", "b", "beta", "c", "dev", "m", "pre", "preview", "rc")  # pre-release markers
SUFFIX_SIGNS = "-+~_."
NUMBERS_LENGTH_MAX = 640  # the fewest digits to which a program can limit `int()`


def fold(text: str) -> str:
    """Fold the case of ``text`` as Unicode's simple folding does, as far as ASCII is concerned."""
    # Beside ASCII, only the Kelvin sign (see lower()) and the long s fold to an ASCII letter.
    return text.lower().replace("ſ", "s")


@string_cache(PARSED_MAX)
def parse_ip(text: str) -> IPAddress | None:
    """Parse an IP address; None if invalid. An IPv4-mapped IPv6 address is converted to IPv4."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    mapped = getattr(address, "ipv4_mapped", None)
    return mapped or address


def covers(text: str, address: IPAddress | None) -> bool | None:
    """Return whether ``text`` is this address, or an ADDRESS/PREFIX that contains it; None if it
    has neither form. Host bits may be set."""
    if (wanted := parse_ip(text)) is not None:
        return wanted == address
    if not text.rpartition("/")[2].isdecimal():
        return None
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None
    return address is not None and address.version == network.version and address in network


@string_cache(PARSED_MAX)
def parse_version(text: str) -> Version | None:
    """Parse a number or a version; None if it is neither.

    Dotted numbers compare part by part, as versions do: 5.10 comes after 5.9. ``1.2-rc1`` comes
    before 1.2, and ``5.10.0-21-amd64`` counts as 5.10.
    """
    match = VERSION_PATTERN.fullmatch(text.strip())
    if match is None or len(match[1]) > NUMBERS_LENGTH_MAX:
        return None
    numbers, word = match[1], (match[2] or "").lower()
    is_prerelease = word in EARLY
    if word and not is_prerelease and text.strip()[match.end(1)] not in SUFFIX_SIGNS:
        return None  # "16g" is an amount, not a version
    parts = [int(part) for part in numbers.split(".")]
    while len(parts) > 1 and not parts[-1]:
        parts.pop()
    return tuple(parts), not is_prerelease


class ValueTest(Protocol):
    """A constraint's test of a value, other than for equality."""

    def holds(self, actual: str) -> bool:
        """Return whether the value passes."""
        ...


@attrs.frozen
class OneOf:
    """Passes a value that is one of these, regardless of case; ``*`` is a wildcard."""

    values: tuple[str, ...]

    def holds(self, actual: str) -> bool:
        pattern = _pattern(self.values)
        return pattern.fullmatch(fold(actual)) is not None


@string_cache(PARSED_MAX)
def _pattern(values: Sequence[str]) -> re.Pattern[str]:
    return re.compile("|".join(map(_expression, values)), re.DOTALL)


def _expression(value: str) -> str:
    """Return a regular expression for the value. The text between two stars is matched at its first
    occurrence, without backtracking: otherwise the time would grow exponentially with the number of
    stars."""
    first, *rest = map(re.escape, fold(value).split("*"))
    if not rest:
        return first
    *middle, last = rest
    return first + "".join(f"(?>.*?{part})" for part in middle) + f".*{last}"


@attrs.frozen
class InNetworks:
    """Passes an address that is one of these, or in one of these networks."""

    values: tuple[str, ...]

    def holds(self, actual: str) -> bool:
        address = parse_ip(actual)
        return any(
            OneOf((value,)).holds(actual) if "*" in value else covers(value, address)
            for value in self.values
        )


@attrs.frozen
class OrderTest:
    """Passes a number or version that compares to ``value`` as ``operator`` says."""

    operator: str
    value: str

    def holds(self, actual: str) -> bool:
        version, wanted = parse_version(actual), parse_version(self.value)
        return version is not None and wanted is not None and ORDERS[self.operator](version, wanted)


@attrs.frozen
class ExistsTest:
    """Passes every value, even an empty one; the constraint itself checks that a value exists."""

    def holds(self, actual: str) -> bool:
        return True
