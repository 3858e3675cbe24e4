"""Credentials go only to the host that they are for, whatever it redirects to."""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from typing import Any

import pytest
import trio.testing

from pyswarm._io.net.httpclient import exchange
from pyswarm._io.registry import http
from pyswarm._io.registry.client import Credentials, RegistryClient, _challenges
from pyswarm._io.registry.http import RegistryResponse, fetch
from pyswarm.errors import Unauthenticated, Unavailable
from pyswarm.model.images import ImageReference

HERE = "https://here/token?account=me"


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, Mapping[str, str], bytes]]:
    """Record all requests, and redirect token requests to another host."""
    found: list[tuple[str, Mapping[str, str], bytes]] = []

    async def once(url: str, method: str, headers: Any, body: bytes, *_: Any) -> RegistryResponse:
        found.append((url, dict(headers), body))
        is_sent_on = "token" in url
        return (
            RegistryResponse(307, {"location": "https://there/"}, b"")
            if is_sent_on
            else RegistryResponse(200, {}, b"")
        )

    monkeypatch.setattr(http, "_fetch_once", once)
    return found


async def test_authorization_is_not_forwarded_to_another_host(asked: list[Any]) -> None:
    await fetch(HERE, headers={"Authorization": "Basic eA==", "Accept": "x"})
    assert asked[1] == ("https://there/", {"Accept": "x"}, b"")


@pytest.mark.parametrize(
    "challenges",
    [
        ['Basic realm="a, Bearer b"', "Negotiate"],
        ["Negotiate YII=", 'Bearer realm="https://here/t",service=s, Basic realm="other"'],
    ],
)
async def test_a_known_challenge_is_answered_among_others(challenges: list[str]) -> None:
    ours, theirs = trio.testing.memory_stream_pair()
    lines = "".join(f"WWW-Authenticate: {one}\r\n" for one in challenges)
    await theirs.send_all(f"HTTP/1.1 401 No\r\n{lines}Content-Length: 0\r\n\r\n".encode())
    reply = await exchange(ours, "GET", "/", {"Host": "here"}, peer="here")
    offered = _challenges(reply.headers["www-authenticate"])
    assert offered.get("bearer") in (None, {"realm": "https://here/t", "service": "s"})
    assert offered["basic"]["realm"] == ("other" if "bearer" in offered else "a, Bearer b")


async def test_a_repeated_header_with_a_single_value_has_its_last_one() -> None:
    ours, theirs = trio.testing.memory_stream_pair()
    lines = "Content-Type: application/octet-stream\r\nContent-Type: application/json\r\n"
    await theirs.send_all(f"HTTP/1.1 200 OK\r\n{lines}Content-Length: 0\r\n\r\n".encode())
    reply = await exchange(ours, "GET", "/", {"Host": "here"}, peer="here")
    assert reply.headers["content-type"] == "application/json"


async def test_request_body_is_not_forwarded_to_another_host(asked: list[Any]) -> None:
    with pytest.raises(Unavailable, match='"https://here/token": it leads to another host'):
        await fetch(HERE, method="POST", body=b"refresh_token=hunter2")
    assert [url for url, _, _ in asked] == [HERE]


async def test_redirect_error_omits_the_query_string(monkeypatch: pytest.MonkeyPatch) -> None:
    async def once(url: str, *_: Any) -> RegistryResponse:
        return RegistryResponse(302, {"location": url}, b"")

    monkeypatch.setattr(http, "_fetch_once", once)
    with pytest.raises(Unavailable) as caught:
        await fetch(HERE)
    assert str(caught.value).startswith('Get "https://here/token": too many redirects')


def auth(**fields: str) -> str:
    return urlsafe_b64encode(json.dumps(fields).encode()).decode()


@pytest.fixture
def mirrored(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str | None, bytes]]:
    """The requests to a mirror, to which the registry redirects, and to its token server."""
    found: list[tuple[str, str | None, bytes]] = []

    async def once(url: str, method: str, headers: Any, body: bytes, *_: Any) -> RegistryResponse:
        host = url.split("/")[2]
        if host == "registry.test":
            return RegistryResponse(307, {"location": url.replace(host, "mirror.test")}, b"")
        found.append((host, headers.get("Authorization"), body))
        if host == "tokens.test":
            return RegistryResponse(200, {}, b'{"token": "public"}')
        if headers.get("Authorization") == "Bearer public":
            return RegistryResponse(200, {}, b"{}")
        return RegistryResponse(
            401, {"www-authenticate": 'Bearer realm="https://tokens.test/"'}, b""
        )

    monkeypatch.setattr(http, "_fetch_once", once)
    return found


@pytest.mark.parametrize(
    "fields",
    [{"username": "me", "password": "hunter2"}, {"identitytoken": "x"}, {"registrytoken": "x"}],
)
async def test_a_mirror_is_asked_anonymously(mirrored: list[Any], fields: dict[str, str]) -> None:
    found = await RegistryClient().resolve(
        ImageReference.parse("registry.test/app"), auth(**fields)
    )
    assert found.digest.startswith("sha256:")
    assert {(header, body) for _, header, body in mirrored} == {(None, b""), ("Bearer public", b"")}


async def test_a_mirror_cannot_confirm_a_login(mirrored: list[Any]) -> None:
    with pytest.raises(Unauthenticated):
        await RegistryClient().login("registry.test", auth(username="me", password="hunter2"))
    assert mirrored == [("mirror.test", None, b"")]


async def test_authorization_is_dropped_on_a_redirect_to_http(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sent = []

    async def once(url: str, method: str, headers: Any, *_: Any) -> RegistryResponse:
        sent.append(headers.get("Authorization"))
        return RegistryResponse(307 if url == HERE else 200, {"location": "http://here/"}, b"")

    monkeypatch.setattr(http, "_fetch_once", once)
    await fetch(HERE, headers={"Authorization": "Basic eA=="}, may_be_plain=True)
    assert sent == ["Basic eA==", None]


def test_credential_keys_are_case_insensitive() -> None:
    header = auth(Username="me", PASSWORD="Hunter2", IdentityToken="T")
    assert Credentials.parse(header) == Credentials("me", "Hunter2", "T")


@pytest.mark.parametrize(("target", "token"), [("/a b", "x"), ("/caf\xe9", "x"), ("/", "hunter2 ")])
async def test_a_malformed_redirect_or_token_is_an_ordinary_failure(
    target: str, token: str
) -> None:
    with pytest.raises(Unavailable, match="HTTP forbids") as caught:
        await exchange(None, "GET", target, {"Authorization": f"Bearer {token}"}, peer="registry")
    assert "hunter2" not in str(caught.value)
