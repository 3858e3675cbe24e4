"""Image references: ``[domain/]path[:tag][@digest]``, as registries define them.

The first part is a domain if it has a dot, a port or a capital letter, or is ``localhost``.
Otherwise the image is on Docker Hub, under ``library/`` if the path has one part. Docker shows the
short form: ``docker.io/library/busybox`` is ``busybox``. Without a tag or digest, the tag is
``latest``.
"""

from __future__ import annotations

import re
from functools import lru_cache

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidArgument
from pyswarm.model.resources import Platform

HUB = "docker.io"
OFFICIAL = "library/"
LATEST = "latest"
HOST_IMAGE = "host"  # the default image, which stands for the programs of the node
NAME_MAX = 255  # the limit of registries for domain and path together
_path = re.compile(
    r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*(?:/[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*)*"
)
_label = r"[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?"
_domain = re.compile(rf"(?:{_label}(?:\.{_label})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?")
_tag = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
_digest = re.compile(r"[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,}")
_id = re.compile(r"[a-f0-9]{64}")
_sizes = {"sha256": 64, "sha384": 96, "sha512": 128}


@exported_by("pyswarm.model")
@attrs.frozen
class ImageReference:
    """A reference to one image. ``tag`` and ``digest`` are empty if they are not given."""

    domain: str
    path: str
    tag: str = ""
    digest: str = ""

    @classmethod
    def parse(cls, text: str) -> ImageReference:
        """Parse a reference. Raises ``InvalidArgument`` with Docker's message if it is invalid."""
        name, at, digest = text.partition("@")
        if _id.fullmatch(name):
            raise InvalidArgument(
                f"invalid repository name ({name}), cannot specify 64-byte hexadecimal strings"
            )
        head, slash, rest = name.partition("/")
        if not slash or not _is_domain(head):
            head, rest = HUB, name
        path, colon, tag = rest.partition(":")
        if path != path.lower():
            raise InvalidArgument("invalid reference format: repository name must be lowercase")
        if not _domain.fullmatch(head):
            raise InvalidArgument(
                "invalid reference format",
                hint=f"{head!r} is not a registry: hosts have letters, digits, hyphens and dots",
            )
        well_formed = (
            _path.fullmatch(path)
            and (not colon or _tag.fullmatch(tag))
            and (not at or _is_digest(digest))
        )
        if not well_formed:
            raise InvalidArgument("invalid reference format")
        head = HUB if head == f"index.{HUB}" else head
        if head == HUB and "/" not in path:
            path = OFFICIAL + path
        if len(head) + 1 + len(path) > NAME_MAX:
            raise InvalidArgument(f"repository name must not be more than {NAME_MAX} characters")
        return cls(head, path, tag, digest)

    @property
    def name(self) -> str:
        """Domain and path, in full: ``docker.io/library/busybox``."""
        return f"{self.domain}/{self.path}"

    @property
    def familiar_name(self) -> str:
        """Domain and path as Docker prints them: ``busybox``, ``acme/app``, ``host:5000/x``."""
        first, slash, _ = self.path.partition("/")
        if self.domain != HUB or (slash and _is_domain(first)):  # the short form would be ambiguous
            return self.name
        short = self.path.removeprefix(OFFICIAL)
        return self.path if "/" in short else short

    def __str__(self) -> str:
        """Return the reference as Docker prints it."""
        return self.familiar_name + self._suffix

    @property
    def full(self) -> str:
        """The reference with its domain, even for Docker Hub."""
        return self.name + self._suffix

    @property
    def _suffix(self) -> str:
        return (f":{self.tag}" if self.tag else "") + (f"@{self.digest}" if self.digest else "")

    @property
    def tagged(self) -> ImageReference:
        """The same reference, with the tag ``latest`` if it has neither tag nor digest."""
        return self if self.tag or self.digest else attrs.evolve(self, tag=LATEST)

    def pinned(self, digest: str) -> ImageReference:
        """Return the reference with this digest. Raises ``InvalidArgument`` if that is invalid."""
        if not _is_digest(digest):
            raise InvalidArgument("invalid checksum digest format")
        return attrs.evolve(self.tagged, digest=digest)

    def names_same_as(self, other: ImageReference) -> bool:
        """Return whether both have the same repository and tag, whatever their digests."""
        return attrs.evolve(self.tagged, digest="") == attrs.evolve(other.tagged, digest="")


@exported_by("pyswarm")
@attrs.frozen
class ResolvedImage:
    """The current digest of an image, and its platforms (empty: unknown)."""

    digest: str
    platforms: tuple[Platform, ...] = ()
    media_type: str = ""
    """The manifest's media type; "" if the resolver does not know it."""
    size: int = 0
    """The manifest's size in bytes."""


# Services share few images, and each update checks its image again. An invalid string, which may be
# of any size, raises and so is not cached.
_parsed = lru_cache(maxsize=256)(ImageReference.parse)


def is_image_reference(text: str) -> bool:
    """Return whether a string is a valid image reference."""
    try:
        _parsed(text)
    except InvalidArgument:
        return False
    return True


def _is_domain(head: str) -> bool:
    return ":" in head or "." in head or head == "localhost" or head != head.lower()


def _is_digest(text: str) -> bool:
    if not _digest.fullmatch(text):
        return False
    algorithm, _, value = text.partition(":")
    size = _sizes.get(algorithm)
    return size is None or (len(value) == size and value == value.lower())
