"""Gives users' PEM files to OpenSSL, which reads no UTF-16. Both functions raise ``OSError``."""

import ssl
from pathlib import Path

from pyswarm._base.text_files import as_pem
from pyswarm._io.host.paths import as_private_file


def system_context() -> ssl.SSLContext:
    """Return a client context that trusts the system's CAs."""
    context = ssl.create_default_context()
    # Python requires a CA to state its key usage, which Docker's documented recipe omits.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def load_authorities(context: ssl.SSLContext, file: str | Path) -> None:
    """Make ``context`` trust the certificates in ``file``."""
    with as_private_file(_read(file)) as path:
        context.load_verify_locations(path)


def load_identity(context: ssl.SSLContext, certificate: str | Path, key: str | Path) -> None:
    """Make ``context`` present ``certificate``. An encrypted key is refused, without a prompt."""
    with as_private_file(_read(certificate)) as chain, as_private_file(_read(key)) as secret:
        context.load_cert_chain(chain, secret, password="")


def _read(file: str | Path) -> bytes:
    return as_pem("the file", Path(file).read_bytes())
