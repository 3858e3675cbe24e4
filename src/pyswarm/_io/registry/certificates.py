"""Reads the certificates that Docker keeps for a registry, in ``certs.d/HOST[:PORT]``."""

import os
import ssl
from pathlib import Path

from pyswarm._io.net.pem_files import load_authorities, load_identity, system_context
from pyswarm.errors import FailedPrecondition

SYSTEM_DIRECTORY = Path("/etc/docker/certs.d")


def registry_context(host: str) -> ssl.SSLContext | None:
    """Return a context that also trusts the registry's ``*.crt`` files, and presents its ``*.cert``
    with the ``*.key`` of the same name. Return None if the registry has no such files.

    Raises ``FailedPrecondition`` for a file that cannot be used.
    """
    config = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    # The second directory is for rootless Docker.
    directories = (SYSTEM_DIRECTORY / host, config / "docker/certs.d" / host)
    files = [file for directory in directories for file in _certificates_in(directory)]
    if not files:
        return None
    context = system_context()
    for file in files:
        try:
            if file.suffix == ".crt":
                load_authorities(context, file)
            else:
                load_identity(context, file, file.with_suffix(".key"))
        except OSError as error:
            raise FailedPrecondition(
                f"cannot use the certificate {file}: {error.strerror or error}",
                hint="it must be a PEM file, and a .cert needs an unencrypted .key beside it",
            ) from None
    return context


def _certificates_in(directory: Path) -> list[Path]:
    try:
        return sorted(file for file in directory.iterdir() if file.suffix in (".crt", ".cert"))
    except OSError:  # it is missing, or belongs to another user
        return []
