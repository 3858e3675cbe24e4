"""The client uses Docker's proxy variables and certificates, and reads an image's platform."""

from __future__ import annotations

import json
import shutil
import ssl
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio

from pyswarm import RegistryClient
from pyswarm._io.docker_client import EngineAddress
from pyswarm._io.net.proxies import proxy_for
from pyswarm._io.registry import certificates
from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.model import ImageReference, Platform

HOST = "registry.test"


@pytest.mark.parametrize(
    ("url", "no_proxy", "is_direct"),
    [
        ("https://hub.example.com", "", False),
        ("https://127.0.0.2:5000", "", True),
        ("https://hub.example.com", "other.org, Example.COM", True),
        ("https://notexample.com", "example.com", False),
        ("https://example.com", ".example.com", False),
        ("https://hub.example.com", "*.example.com", True),
        ("https://example.com:5000", "example.com:443", False),
        ("https://10.1.2.3:5000", "10.0.0.0/8", True),
        ("https://[fd00::1]", "fd00::/8,[bad", True),
        ("https://example.com", "*", True),
        ("http://example.com", "", True),
    ],
)
def test_no_proxy_variable_selects_direct_connections(
    url: str, no_proxy: str, is_direct: bool
) -> None:
    env = {"https_proxy": "proxy:3128", "NO_PROXY": no_proxy}
    assert (proxy_for(urlsplit(url), env) is None) == is_direct


def test_an_invalid_proxy_is_named_and_not_shown() -> None:
    with pytest.raises(FailedPrecondition, match=r"^HTTPS_PROXY is not") as caught:
        proxy_for(urlsplit("https://example.com"), {"HTTPS_PROXY": "socks5://me:tulip@proxy"})
    assert "tulip" not in str(caught.value)


async def read_head(stream: trio.abc.Stream) -> str:
    data = b""
    while not data.endswith(b"\r\n\r\n") and (part := await stream.receive_some()):
        data += part
    return data.decode()


async def proxy_and_registry(tls: ssl.SSLContext, tunnels: list[str], plain) -> None:
    """Accept a tunnel, and answer in it as a registry with one image for arm64."""
    tunnels.append(await read_head(plain))
    await plain.send_all(b"HTTP/1.1 200 Connection established\r\n\r\n")
    stream = trio.SSLStream(plain, tls, server_side=True, https_compatible=True)
    config, manifest = {"os": "linux", "architecture": "arm64"}, {"config": {"digest": "sha256:ab"}}
    with suppress(trio.BrokenResourceError):  # the client may distrust the certificate
        is_blob = "/v2/app/blobs/sha256:ab " in await read_head(stream)
        body = json.dumps(config if is_blob else manifest).encode()
        await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body)


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
async def test_private_registry_behind_a_proxy_uses_dockers_certificates(
    tmp_path: Path, monkeypatch
) -> None:
    certificate, key = tmp_path / "ca.pem", tmp_path / "key"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca"
    more = ["-addext", f"subjectAltName=DNS:{HOST}", "-out", certificate, "-keyout", key]
    await trio.run_process([*command.split(), *more], stderr=subprocess.DEVNULL)
    tls, tunnels = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    tls.load_cert_chain(certificate, key)
    monkeypatch.setattr(certificates, "SYSTEM_DIRECTORY", tmp_path)
    async with trio.open_nursery() as nursery:
        serve = partial(trio.serve_tcp, host="127.0.0.1")
        [listener] = await nursery.start(serve, partial(proxy_and_registry, tls, tunnels), 0)
        monkeypatch.setenv(
            "HTTPS_PROXY", f"http://a:b@127.0.0.1:{listener.socket.getsockname()[1]}"
        )
        monkeypatch.setenv("NO_PROXY", "localhost")
        image = ImageReference.parse(f"{HOST}/app")
        with pytest.raises(Unavailable, match="certificate verify failed"):
            await RegistryClient().resolve(image)
        with monkeypatch.context() as system:  # this CA states no key usage
            system.setenv("SSL_CERT_FILE", str(certificate))
            assert await RegistryClient().resolve(image)
        (tmp_path / HOST).mkdir()
        shutil.copy(certificate, tmp_path / HOST / "ca.crt")
        assert (await RegistryClient().resolve(image)).platforms == (Platform("linux", "arm64"),)
        nursery.cancel_scope.cancel()
    assert tunnels[0].startswith(f"CONNECT {HOST}:443 ")
    assert "Proxy-Authorization: Basic YTpi\r\n" in tunnels[0]
    of_engine = EngineAddress(f"tcp://{HOST}", tmp_path)._tls()
    for context in (of_engine, certificates.registry_context(HOST)):
        assert not context.verify_flags & ssl.VERIFY_X509_STRICT

    (tmp_path / HOST / "client.cert").write_text("no certificate")
    with pytest.raises(FailedPrecondition, match=r"client\.cert"):
        await RegistryClient().resolve(image)
