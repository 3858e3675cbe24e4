"""Names the cause for PEM files that OpenSSL would reject without giving one."""

from __future__ import annotations

import errno
from pathlib import Path

_BEGIN_IN_UTF_16 = "-----BEGIN".encode("utf-16-le")  # also matches big-endian, one byte later


def check_pem_files(*paths: str | Path) -> None:
    """Raise ``OSError`` with the name of a file that cannot be read, or is in UTF-16."""
    for path in paths:
        if _BEGIN_IN_UTF_16 in Path(path).read_bytes():
            raise OSError(errno.EINVAL, f"{path} is encoded in UTF-16; save it as UTF-8")
