"""A registry that may be insecure is tried with TLS first, then without, as dockerd does."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

import pytest

from pyswarm._io.registry import RegistryClient, client
from pyswarm._io.registry.http import RegistryResponse
from pyswarm.errors import Unavailable
from pyswarm.model.images import ImageReference

HOST = "127.0.0.1:5000"


class FakeRegistry:
    """A registry at ``HOST`` that speaks the given schemes, and records its requests."""

    def __init__(self, *schemes: str) -> None:
        self.schemes = schemes
        self.asked: list[str] = []

    async def fetch(self, url: str, **_: Any) -> RegistryResponse:
        self.asked.append(url)
        if urlsplit(url).scheme not in self.schemes:
            raise Unavailable(f'Get "{url}": connection refused')
        headers: Mapping[str, str] = {"content-type": "application/json"}
        return RegistryResponse(200, headers, json.dumps({"schemaVersion": 2}).encode())


@pytest.mark.parametrize("schemes", [("https", "http"), ("https",), ("http",), ()])
async def test_https_is_tried_before_http(
    schemes: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    line = FakeRegistry(*schemes)
    monkeypatch.setattr(client, "fetch", line.fetch)
    registry = RegistryClient()
    manifest, login = f"//{HOST}/v2/app/manifests/latest", f"//{HOST}/v2/"
    for place, ask in (
        (manifest, lambda: registry.resolve(ImageReference.parse(f"{HOST}/app"))),
        (login, lambda: registry.login(HOST, "")),
    ):
        line.asked.clear()
        if schemes:
            await ask()
        else:
            with pytest.raises(Unavailable, match=f"http:{place}"):
                await ask()
        expected = [f"https:{place}", f"http:{place}"]
        assert line.asked == (expected[:1] if "https" in schemes else expected)


async def test_secure_registry_never_falls_back_to_http(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    line = FakeRegistry("http")
    monkeypatch.setattr(client, "fetch", line.fetch)
    registry = RegistryClient(insecure=())
    for ask in (registry.resolve(ImageReference.parse(f"{HOST}/app")), registry.login(HOST, "")):
        with pytest.raises(Unavailable):
            await ask
    assert [urlsplit(url).scheme for url in line.asked] == ["https", "https"]
