"""The value of the keyword ``backup``."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from os import PathLike

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.parse import parse_duration

SCHEMES = ("s3", "gs", "az", "abfs", "abfss", "azure", "file")

_SCHEME = "|".join((*SCHEMES, "s3a", "gcs", "http", "https"))
_UNEXPANDED = r"\$[({]\w+[)}]"  # Kubernetes passes $(NAME) as it is if the variable is missing
_MANGLED_URL = re.compile(
    rf"(^|[/\\])[\"']?({_SCHEME}):|^({_SCHEME});?//|^{_UNEXPANDED}", re.IGNORECASE
)


def check_not_mangled(path: str) -> None:
    """Raise ``InvalidArgument`` for a path that was meant as a URL. ``pathlib`` turns ``s3://a/b``
    into ``s3:/a/b``, and a backup there would be on the disk whose loss it should survive."""
    if _MANGLED_URL.search(path):
        name = "the path" if "@" in path or "?" in path else shown(path)  # these may hold a key
        raise InvalidArgument(
            f"{name} looks like a mangled URL, and is not accepted as a local directory",
            hint="pass a URL as a string such as 's3://BUCKET/PREFIX', never as a Path; if this "
            "directory is really meant, rename it",
        )


def _location(value: str | PathLike[str]) -> str:
    text = value.__fspath__() if isinstance(value, PathLike) else value
    if not isinstance(text, str) or not (text := text.strip()) or "\0" in text:
        raise InvalidArgument(f"a backup location must be a URL or a path, not {shown(value)}")
    scheme, is_url, rest = text.partition("://")
    if is_url and ("?" in rest or ":" in rest.partition("/")[0]):
        raise InvalidArgument(
            "a backup URL must not contain a port, a password or a query",
            hint="pass the endpoint and the credentials as options, or in environment variables",
        )
    if is_url and (scheme not in SCHEMES or not rest or (scheme != "file" and rest[0] == "/")):
        raise InvalidArgument(
            # What precedes an @ may be a key.
            f"invalid backup location {shown(scheme + is_url + rest.rpartition('@')[2])}",
            hint="use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or a directory",
        )
    if not is_url:
        check_not_mangled(text)
    return text


def _seconds(value: float | str | timedelta) -> float:
    if (seconds := parse_duration(value)) <= 0:
        raise InvalidArgument(f"interval and keep must be positive durations, not {shown(value)}")
    return seconds


@exported_by("pyswarm")
@attrs.frozen
class BackupPolicy:
    """Where and how a swarm backs itself up. Passing only a URL or a path as ``backup`` selects the
    defaults."""

    location: str = attrs.field(converter=_location)
    """``s3://``, ``gs://`` or ``az://`` with a bucket and a prefix, or a directory."""
    interval: float = attrs.field(default=1.0, converter=_seconds, kw_only=True)
    """How often new writes are uploaded, in seconds or as text such as ``"1s"``."""
    keep: float = attrs.field(default=7 * 86400.0, converter=_seconds, kw_only=True)
    """How long earlier states can be restored, by default ``"7d"``. The latest state is never
    removed."""
    secret: str | Sequence[str] | None = attrs.field(default=None, repr=False, kw_only=True)
    """Protects the backup's key; a list accepts several, for a rotation. ``Cluster.form`` uses its
    own secret by default, and the other constructors require one."""
    options: Mapping[str, object] = attrs.field(factory=dict, repr=False, kw_only=True)
    """Keywords for ``obstore.store.from_url``, such as ``endpoint``. By default, the endpoint and
    the credentials come from the provider's usual environment variables."""

    def __attrs_post_init__(self) -> None:
        if not isinstance(self.options, Mapping):
            raise InvalidArgument("a backup's options must be a mapping")
        if self.options and self.directory is not None:
            raise InvalidArgument(f"options apply only to object storage, not to {self.location}")

    @property
    def directory(self) -> str | None:
        """The location's path if it is a directory, otherwise None."""
        path = self.location.removeprefix("file://")
        return None if "://" in path else path
