"""The handle that ``cluster.web()`` returns.

It has its own module, so that annotations can name it without importing the server.
"""

from __future__ import annotations

import attrs

from pyswarm._base.exports import exported_by


@exported_by("pyswarm")
@attrs.frozen
class Dashboard:
    """The dashboard while it is served. ``repr`` hides the token in its address."""

    url: str = attrs.field(repr=lambda url: repr("/".join([*url.split("/")[:3], ""])))
