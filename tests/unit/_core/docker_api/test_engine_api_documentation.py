"""The documented limits and versions of the Engine API match the code."""

from __future__ import annotations

from pathlib import Path

from pyswarm._core.docker_api import gojson, routes, versions
from pyswarm._io.net import httpserver

ROOT = Path(__file__).parents[4]
PAGES = ("docs/reference/docker.md", "docs/reference/daemon.md")
TEXT = "".join((ROOT / page).read_text(encoding="utf-8") for page in PAGES)


def test_documented_limits_match_the_code() -> None:
    assert (
        f"{httpserver.HEAD_BYTES_MAX // 1024} KiB, within {httpserver.HEAD_TIMEOUT_S:g} s" in TEXT
    )
    assert (
        f"| {httpserver.BODY_BYTES_MAX // 2**20} MiB, within {httpserver.BODY_TIMEOUT_S:g} s; "
        in TEXT
    )
    assert f"{httpserver.BODIES_BYTES_MAX // 2**20} MiB across all requests" in TEXT
    assert f"| {gojson.DEPTH_MAX}, {gojson.DIGITS_MAX} |" in TEXT
    assert f"| Query parameters | {routes.QUERY_FIELDS_MAX} |" in TEXT
    assert f"stream item | {httpserver.SEND_TIMEOUT_S:g} s" in TEXT
    assert f"between requests | {httpserver.IDLE_TIMEOUT_S:g} s" in TEXT
    assert f"| Connections | {httpserver.CONNECTIONS_MAX:,} |" in TEXT
    text = versions.format_version
    first, last = text(versions.MIN_VERSION), text(versions.MAX_VERSION)
    assert f"API versions {first} to {last} are supported" in TEXT
