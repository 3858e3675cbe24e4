"""Serializes a call of a ``Cluster`` constructor, so that the node's process can repeat it.

Arguments are pickled, and travel only from a process to its own child. Functions and classes are
pickled by name, so the child must be able to import them; other objects are copied.
"""

from __future__ import annotations

import io
import pickle
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from types import FunctionType
from typing import Any

import attrs

from pyswarm._io.host.interpreter import import_path
from pyswarm._io.host.recreatable import Recreatable
from pyswarm.errors import InvalidArgument

IMPORTABLE = (
    "define functions and classes at the top level of a module other than the main program, give "
    "objects only plain data, or run the node in this process"
)
_IN_PROCESS_ONLY = {
    "MemoryNetwork": "a MemoryNetwork connects only the nodes of one process",
    "MemoryDirectory": "a MemoryDirectory exists only in this process",
}


@attrs.frozen(kw_only=True)
class NodeLaunch:
    """What a new process needs to know. It may contain secrets."""

    constructor: str
    arguments: Mapping[str, bytes] = attrs.field(repr=False)
    """The pickle of each argument, so that an error can name the argument that fails."""
    directory: str
    """The directory of the sockets."""
    is_temporary: bool
    """Whether the directory belongs to one application process, and ends with it."""
    has_observer: bool
    uses_asyncio: bool
    client: str
    """The id of the client that starts the process."""
    log_level: int = 0
    is_restart: bool = False
    unlock_key: str | None = attrs.field(default=None, repr=False)
    """The latest unlock key that an earlier process reported. It overrides the argument."""


def pack(arguments: Mapping[str, Any]) -> tuple[dict[str, bytes], list[str]]:
    """Return the pickle of each argument, and the ``sys.path`` with which they can be loaded.

    Raises ``InvalidArgument`` for an argument that another process could not rebuild.
    """
    packed = {}
    path = import_path()
    for name, value in arguments.items():
        try:
            _Pickler(data := io.BytesIO(), path).dump(value)
        except Exception as error:  # an object's own __reduce__ may raise anything
            raise InvalidArgument(
                f"own_process=True cannot pass {name} to the node's process: {error}",
                hint=IMPORTABLE,
            ) from None
        packed[name] = data.getvalue()
    return packed, path


def unpack(arguments: Mapping[str, bytes]) -> dict[str, Any]:
    """Return the arguments of :func:`pack`. Raises ``InvalidArgument`` if an import fails."""
    unpacked = {}
    for name, data in arguments.items():
        try:
            unpacked[name] = pickle.loads(data)
        except Exception as error:
            raise InvalidArgument(
                f"the node's process cannot load {name}: {type(error).__name__}: {error}",
                hint=IMPORTABLE,
            ) from None
    return unpacked


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO, path: list[str]) -> None:
        super().__init__(file)
        self._path = path

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type | FunctionType):
            _check_importable(value)
            # Tools such as pytest import modules from places that are not on the path.
            if (root := _import_root(value.__module__)) and root not in self._path:
                self._path.append(root)
        elif isinstance(value, Recreatable):
            args, kwargs = value._constructor_arguments()
            return partial(type(value), *args, **kwargs), ()
        return NotImplemented


def _check_importable(value: type | FunctionType) -> None:
    name, module = value.__qualname__, value.__module__ or ""
    if module.startswith("pyswarm") and name in _IN_PROCESS_ONLY:
        raise pickle.PicklingError(_IN_PROCESS_ONLY[name])
    if "<lambda>" in name:
        raise pickle.PicklingError("a lambda cannot be imported")
    if "<locals>" in name:
        raise pickle.PicklingError(f"{name} is defined inside a function")
    if sys.modules.get(module) is sys.modules["__main__"]:  # multiprocessing gives it two names
        raise pickle.PicklingError(f"{name} is defined in __main__, which that process never runs")


def _import_root(module: str) -> str | None:
    """Return the directory from which a module can be imported by its name, if there is one."""
    if not (file := getattr(sys.modules.get(module), "__file__", None)):
        return None
    path = Path(file).absolute().with_suffix("")
    parts = path.parent.parts if path.name == "__init__" else path.parts
    names = tuple(module.split("."))
    return str(Path(*parts[: -len(names)])) if parts[-len(names) :] == names else None
