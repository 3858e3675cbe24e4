"""Explains why a certificate, key or request could not be parsed as PEM."""

from __future__ import annotations

import re

_BEGIN = "-----BEGIN"
_DER_SEQUENCES = (b"\x30\x81", b"\x30\x82")


def explain_bad_pem(data: bytes, label: str) -> str:
    """Return why ``data`` has no readable block with this label, and what to do. The result quotes
    only labels, because the data may contain a private key."""
    if data.startswith(_DER_SEQUENCES):
        return "it is binary (DER or PKCS#12); convert it to PEM with openssl"
    found = re.findall(_BEGIN + r" (?:RSA |EC )?([A-Z0-9 ]{1,32})-----", data.decode("latin-1"))
    if not found:
        return f"it has no line {_BEGIN} {label}-----; pass a file's contents rather than its name"
    if label == "PRIVATE KEY" and b"ENCRYPTED" in data:
        return "it is protected by a passphrase; decrypt it with `openssl pkey`"
    if label not in found:
        return f"expected a {label} block, but found {found[0]}"
    if re.search(rb"-----\\[rn]", data):
        return "its line breaks are escaped as \\n; replace them with real ones"
    return "it is incomplete or damaged"
