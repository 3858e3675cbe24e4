"""Documented but easily overlooked responses of engines, registries and the kernel."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from pyswarm._io.docker_client.engine import fields, items
from pyswarm._io.registry import RegistryClient, client
from pyswarm._io.registry.http import RegistryResponse
from pyswarm._io.registry.resolver import pin
from pyswarm.model import ContainerSpec, ServiceSpec, TaskSpec
from pyswarm.model.images import ImageReference


@pytest.mark.parametrize("said", [{"Mounts": None}, {"Mounts": []}, {}])
def test_missing_null_and_empty_collections_are_equivalent(said: dict[str, Any]) -> None:
    assert not items(said.get("Mounts"))
    assert not fields(said, "Mounts")


async def test_rate_limited_registry_keeps_the_tag_with_a_warning(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The request is not retried."""
    asked: list[str] = []

    async def fetch(url: str, **_: Any) -> RegistryResponse:
        asked.append(url)
        problem = {"code": "TOOMANYREQUESTS", "message": "You have reached your pull rate limit."}
        return RegistryResponse(
            429, {"retry-after": "60"}, json.dumps({"errors": [problem]}).encode()
        )

    monkeypatch.setattr(client, "fetch", fetch)
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("nginx:1.25")))
    pinned, warning = await pin(RegistryClient(), spec)
    assert (pinned, len(asked)) == (spec, 1)
    assert "nginx:1.25" in warning


async def test_only_a_new_manifest_counts_as_a_pull(monkeypatch: pytest.MonkeyPatch) -> None:
    """Docker Hub limits manifest GET requests, but does not count HEAD requests."""
    asked: list[str] = []
    manifests = [b"{}"]

    async def fetch(url: str, method: str = "GET", **_: Any) -> RegistryResponse:
        asked.append(method)
        body = manifests[0]
        digest = f"sha256:{hashlib.sha256(body).hexdigest()}"
        return RegistryResponse(200, {client.DIGEST: digest}, b"" if method == "HEAD" else body)

    monkeypatch.setattr(client, "fetch", fetch)
    registry, image = RegistryClient(), ImageReference.parse("nginx:1.25")
    first = await registry.resolve(image)
    assert (await registry.resolve(image), asked) == (first, ["GET", "HEAD"])
    manifests[:] = [b"{} "]
    assert await registry.resolve(image) != first
    assert asked == ["GET", "HEAD", "HEAD", "GET"]


def test_interrupted_netlink_dump_is_retried() -> None:
    """An interrupted dump may omit even entries that did not change."""
    exceptions = pytest.importorskip("pyroute2.netlink.exceptions")
    from pyswarm._io.dataplane.overlay.fabric import dump_consistently

    asked: list[int] = []

    def addresses() -> Iterator[str]:
        asked.append(1)
        yield "10.0.0.1"
        if len(asked) < 3:
            raise exceptions.NetlinkDumpInterrupted
        yield "10.0.0.2"

    assert dump_consistently(addresses) == ["10.0.0.1", "10.0.0.2"]
