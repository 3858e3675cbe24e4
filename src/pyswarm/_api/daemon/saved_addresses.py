"""Stores the node's addresses in an unencrypted file.

The node's own state may be locked, but its status must still show the addresses. The file is
written when the node enters a swarm, and removed when it leaves.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import SystemFiles, remove_file, replace_file

FILE = "host.json"
FORMAT = 1


@attrs.frozen(kw_only=True)
class SavedAddresses:
    """The addresses of a host's node, as the user set them; "" is the default."""

    listen: str = ""
    advertise: str = ""
    data_path: str = ""
    node: str = ""
    """The address that the node advertised, with its port."""


class AddressFile:
    """The file ``host.json`` in the state directory."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / FILE
        self._files = SystemFiles()

    def load(self) -> SavedAddresses:
        """Load the saved addresses, or the defaults. Raises ``InvalidArgument``."""
        try:
            raw: Any = json.loads(self._path.read_bytes())
        except FileNotFoundError:
            return SavedAddresses()
        except ValueError as problem:
            raise InvalidArgument(f"{self._path} cannot be read: {problem}") from None
        if not isinstance(raw, dict) or raw.pop("format", None) != FORMAT:
            raise InvalidArgument(f"{self._path} is not in format {FORMAT}")
        known = {field.name for field in attrs.fields(SavedAddresses)}
        if not raw.keys() <= known or not all(isinstance(setting, str) for setting in raw.values()):
            raise InvalidArgument(f"{self._path} has fields that this version does not know")
        return SavedAddresses(**raw)

    def save(self, addresses: SavedAddresses) -> None:
        """Write the file; it is on disk on return."""
        data = json.dumps({"format": FORMAT, **attrs.asdict(addresses)}).encode()
        with disk_errors(FILE):
            replace_file(self._files, self._path, data)

    def forget(self) -> None:
        """Remove the file."""
        with disk_errors(FILE):
            remove_file(self._files, self._path)
