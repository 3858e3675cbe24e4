"""The defaults for a caller that passes no reader of files or no variables. Nothing else in this
package reads the disk or the environment."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from pyswarm._base.document.reader import SIZE_MAX
from pyswarm.model.keywords.commands import LazyVariables


def read_file(path: str) -> bytes:
    """Read a file, up to one byte more than is allowed."""
    with Path(path).open("rb") as file:
        return file.read(SIZE_MAX + 1)


def folder_of(path: str) -> str:
    """Return the absolute path of a file's directory."""
    return os.path.abspath(os.path.dirname(path))


def variables(env: Mapping[str, str] | None) -> Mapping[str, str]:
    """Return ``env`` as text, or else this process's environment."""
    return LazyVariables(os.environ if env is None else env)
