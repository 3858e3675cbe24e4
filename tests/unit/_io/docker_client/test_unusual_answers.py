"""Documented but easily overlooked responses of engines, registries and the kernel."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from typing import Any

import pytest
import trio

from pyswarm._api.docker_server.translation import Refused, VersionTranslator
from pyswarm._io.docker_client.engine import EngineRefusal, fields, items
from pyswarm._io.docker_client.output import HEAD, LineAssembler
from pyswarm._io.registry import RegistryClient, client
from pyswarm._io.registry.http import RegistryResponse
from pyswarm._io.registry.resolver import pin
from pyswarm.executors.container.namespaces import Holders
from pyswarm.model import ContainerSpec, ServiceSpec, TaskSpec
from pyswarm.model.images import ImageReference
from support.fake_engine import FakeEngine, Reply


@pytest.mark.parametrize("said", [{"Mounts": None}, {"Mounts": []}, {}])
def test_missing_null_and_empty_collections_are_equivalent(said: dict[str, Any]) -> None:
    assert not items(said.get("Mounts"))
    assert not fields(said, "Mounts")


async def test_rate_limited_registry_keeps_the_tag_with_a_warning(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The request is not retried, because the registry asks for too long a pause."""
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


@pytest.mark.virtual_time
async def test_a_busy_registry_with_an_unquoted_challenge_is_asked_again(monkeypatch) -> None:
    challenge = {"www-authenticate": 'Bearer realm="https://auth.test/",Service=registry'}
    answers, asked = [(429, {"retry-after": "2"}), (503, {}), (401, challenge)], []

    async def fetch(url: str, **_: Any) -> RegistryResponse:
        asked.append((trio.current_time() - began, url))
        return RegistryResponse(*(answers.pop(0) if answers else (200, {})), b'{"token": "t"}')

    monkeypatch.setattr(client, "fetch", fetch)
    began = trio.current_time()
    await RegistryClient().resolve(ImageReference.parse("registry.test/app:1"))
    assert [at for at, _ in asked[:3]] == [0, 2, 3]
    assert "service=registry&" in asked[3][1]


def test_an_error_of_the_engine_is_no_line_of_the_log() -> None:
    lines, text = LineAssembler(is_terminal=False, is_raw=False), b"Error grabbing logs: EOF\n"
    with pytest.raises(EngineRefusal, match="Error grabbing logs: EOF"):
        list(lines.feed(HEAD.pack(3, len(text)) + text))
    assert lines.last == ""


async def test_an_error_in_the_stream_of_an_import_is_raised() -> None:
    send, messages = trio.open_memory_channel(1)
    with send:
        send.send_nowait({"error": "no space left on device"})

    async def answer(route, query, body):
        is_known = route in (("GET", "_ping"), ("POST", "images", "create"))
        return Reply(messages if "fromSrc" in query else None, 200 if is_known else 404)

    engine = FakeEngine("node")
    engine._answer = answer
    with pytest.raises(EngineRefusal, match="cannot be imported: no space left"):
        await Holders(engine.executor.client).create("task", {}, {}, {})


async def test_disabling_ipv4_needs_an_api_version_that_knows_the_field() -> None:
    translator = VersionTranslator(FakeEngine("node").executor.client)
    await translator.check_fields("/v1.48/networks/create", {"EnableIPv4": False})
    await translator.respond("/v1.47/networks/create", b'{"Name": "a", "EnableIPv4": true}')
    assert translator.needs_body("/v1.47/networks/create")
    with pytest.raises(Refused, match=r"EnableIPv4 requires API version 1\.48"):
        await translator.respond("/v1.47/networks/create", b'{"EnableIPv4": false}')
