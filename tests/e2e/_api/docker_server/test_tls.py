"""The Engine API over TLS: client authentication, and the caller in admission and events."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from ipaddress import ip_address

import pytest
import trio
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pyswarm import Caller, Cluster, InvalidArgument, MemoryNetwork, PermissionDenied
from pyswarm._api import sdk
from pyswarm._api.daemon import HostConfig, open_host
from pyswarm._api.docker_server import server
from pyswarm._core.docker_api.host_operations import InitSwarm, JoinSwarm
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal
from pyswarm._io.net import tls_server as tls
from pyswarm._io.net.listener import parse_address
from pyswarm.cli.commands import pyswarm
from pyswarm.raft import RaftConfig
from support.docker_cli import HAS_CLI, NEEDS_CLI
from support.limits import lower
from support.swarms import executor, free_ports, until

PEM, PKCS8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8


def issue(folder, subject, issuer=None, days=1):
    """Write a directory as in DOCKER_CERT_PATH. As in Docker's recipe, a CA has no key usage."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(subject)
    issuer_name, issuer_key = issuer or (name, key)
    now = datetime.now(UTC)
    validity = now - timedelta(days=2), now + timedelta(days=days)
    serial = x509.random_serial_number()
    loopback = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    certificate = (
        x509.CertificateBuilder(issuer_name, name, key.public_key(), serial, *validity)
        .add_extension(x509.BasicConstraints(issuer is None, None), critical=True)
        .add_extension(loopback, critical=False)
        .sign(issuer_key, hashes.SHA256())
    )
    folder.mkdir()
    (folder / "cert.pem").write_bytes(certificate.public_bytes(PEM))
    (folder / "key.pem").write_bytes(key.private_bytes(PEM, PKCS8, serialization.NoEncryption()))
    (folder / "ca.pem").symlink_to(folder.parent / "ca/cert.pem")
    return name, key


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    root = tmp_path_factory.mktemp("pki")
    ca = issue(root / "ca", "CN=ca")
    issue(root / "server", "CN=server", ca)
    issue(root / "zoe", "CN=Zoë,O=shop,O=ops", ca)
    issue(root / "expired", "CN=expired", ca, days=-1)
    issue(root / "foreign", "CN=Zoë", issue(root / "other-ca", "CN=other"))
    locked = ca[1].private_bytes(PEM, PKCS8, serialization.BestAvailableEncryption(b"secret"))
    (root / "ca/key.pem").write_bytes(locked)
    return root


def flags(pki, ca="ca/cert.pem", cert="server/cert.pem", key="server/key.pem"):
    return [
        "--tlsverify",
        f"--tlscacert={pki / ca}",
        f"--tlscert={pki / cert}",
        f"--tlskey={pki / key}",
    ]


def hosted(state_dir, network=None, **options):
    network, name = network or MemoryNetwork(), state_dir.name
    return open_host(
        HostConfig(state_dir=state_dir, executor=executor, network=network, name=name, **options)
    )


@asynccontextmanager
async def served(host, pki):
    """Yield the ports of the full and of the read-only API."""
    files = tls.TlsFiles(
        ca=pki / "ca/cert.pem", certificate=pki / "server/cert.pem", key=pki / "server/key.pem"
    )
    ports = free_ports(2)
    full, limited = ([f"tcp://127.0.0.1:{port}"] for port in ports)
    options = {"read_only_addresses": limited, "tls": tls.verifying_context(files)}
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(server.serve, host, full, **options))
        yield ports
        nursery.cancel_scope.cancel()


async def connect(port, pki, who):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(pki / "ca/cert.pem")
    if who:
        context.load_cert_chain(pki / who / "cert.pem", pki / who / "key.pem")
    return await trio.open_ssl_over_tcp_stream(
        "127.0.0.1", port, ssl_context=context, https_compatible=True
    )


async def ping(port, pki, who="zoe", headers=b""):
    async with await connect(port, pki, who) as stream:
        await stream.send_all(b"GET /_ping HTTP/1.1\r\nHost: swarm.example\r\n%b\r\n" % headers)
        return int((await stream.receive_some()).split()[1])


async def test_caller_is_the_certificate_subject_even_through_a_follower(tmp_path, pki):
    seen, network = [], MemoryNetwork()

    def only_web(spec, request):
        seen.append(request.caller)
        if spec.name != "web":
            raise PermissionDenied(f"refused for {request.caller}")

    plugins = {"admission": [only_web]}
    raft = RaftConfig(id=1, election_timeout_ticks=1200)  # b stays a follower on a busy machine
    async with (
        hosted(tmp_path / "a", network, plugins=plugins, raft=raft) as a,
        hosted(tmp_path / "b", network, plugins=plugins, raft=raft) as b,
        served(b, pki) as ports,
    ):
        await a.init(InitSwarm(listen_addr="127.0.0.2:0"))
        token = await sdk.join_token(a.member(), "manager")
        addrs = (a.node().addr,)
        await b.join(JoinSwarm(remote_addrs=addrs, token=token, listen_addr="127.0.0.3:0"))
        await until(lambda: b.state().control_available)
        full, limited = (
            EngineClient(EngineAddress(f"tcp://127.0.0.1:{port}", certificates=pki / "zoe"))
            for port in ports
        )
        task = {"ContainerSpec": {"Image": "app"}}
        spec = {"Name": "web", "TaskTemplate": task, "Labels": {"large": "x" * 300_000}}
        with pytest.raises(EngineRefusal, match="refused for Zoë through engine-api on b"):
            await full.ask("POST", "/services/create", None, {**spec, "Name": "db"})
        with pytest.raises(EngineRefusal, match="read-only"):
            await limited.ask("POST", "/services/create", None, spec)
        async with limited.open("GET", "/events", {"since": 1}) as reply:
            await full.ask("POST", "/services/create", None, spec)
            while (await anext(reply.values()))["Type"] != "service":
                pass
        assert (await limited.ask("GET", "/services/web"))["Spec"]["Labels"] == spec["Labels"]

        zoe = Caller(b.member().node_id, "b", "engine-api", "Zoë", None, ("ops", "shop"))
        assert set(seen) == {zoe}
        assert Cluster(a.member()).is_leader
        for host in (a, b):
            async with Cluster(host.member()).events(after=0, kinds=["service"]) as events:
                assert (await anext(events)).caller == zoe


async def test_only_clients_of_the_ca_are_served(tmp_path, pki):
    alerts = {"": "CERTIFICATE_REQUIRED", "foreign": "UNKNOWN_CA", "expired": "CERTIFICATE_EXPIRED"}
    async with hosted(tmp_path / "a") as host, served(host, pki) as ports:
        for port in ports:
            for who, alert in alerts.items():
                async with await connect(port, pki, who) as stream:
                    with pytest.raises(trio.BrokenResourceError) as refused:
                        await stream.receive_some()
                assert alert in str(refused.value.__cause__)
            async with await trio.open_tcp_stream("127.0.0.1", port) as plain:
                await plain.send_all(b"GET /_ping HTTP/1.1\r\nHost: localhost\r\n\r\n")
                assert b"HTTP" not in await plain.receive_some()
            assert await ping(port, pki) == 200
            assert await ping(port, pki, headers=b"Origin: https://page.example\r\n") == 403


async def test_idle_clients_do_not_block_others_and_are_dropped(tmp_path, pki, monkeypatch):
    lower(monkeypatch, server.CONNECTIONS, 8)
    monkeypatch.setattr(tls, "HANDSHAKE_TIMEOUT_S", 3600)
    async with (
        hosted(tmp_path / "a") as host,
        served(host, pki) as (port, _),
        AsyncExitStack() as stack,
    ):
        for _ in range(20):
            await stack.enter_async_context(await trio.open_tcp_stream("127.0.0.1", port))
        with trio.fail_after(30):
            assert await ping(port, pki) == 200
            monkeypatch.setattr(tls, "HANDSHAKE_TIMEOUT_S", 0.01)
            async with await trio.open_tcp_stream("127.0.0.1", port) as silent:
                assert await silent.receive_some() == b""


async def test_read_only_port_without_tls_rejects_only_browser_requests(tmp_path):
    [port] = free_ports(1)
    addresses = [f"tcp://127.0.0.1:{port}"]
    async with hosted(tmp_path / "a") as host, trio.open_nursery() as nursery:
        await nursery.start(partial(server.serve, host, [], read_only_addresses=addresses))
        for name, status in {b"localhost": b"200", b"page.example": b"403"}.items():
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await stream.send_all(b"GET /_ping HTTP/1.1\r\nHost: %b\r\n\r\n" % name)
                assert (await stream.receive_some()).split()[1] == status
        nursery.cancel_scope.cancel()


def test_tls_allows_listening_on_non_loopback_addresses():
    assert str(parse_address("tcp://0.0.0.0", tls=True)) == "tcp://0.0.0.0:2376"
    assert str(parse_address("tcp://[::]:99", tls=True)) == "tcp://[::]:99"
    for text in ("tcp://:2376", "tcp://host"):
        with pytest.raises(InvalidArgument, match="expected an IP address"):
            parse_address(text, tls=True)


def test_unusable_options_are_refused_before_anything_runs(tmp_path, pki):
    def refusal(*words, host="tcp://127.0.0.1:0"):
        result = CliRunner().invoke(
            pyswarm, ["daemon", f"--state-dir={tmp_path / 'state'}", f"--host={host}", *words]
        )
        assert result.exit_code != 0
        assert not (tmp_path / "state").exists()
        return f"{result.output} {result.exception}"

    for left_out in flags(pki):
        rest = [one for one in flags(pki) if one != left_out]
        assert f"add {left_out.partition('=')[0]}" in refusal(*rest)
    assert "none was given" in refusal(*flags(pki), host=f"unix://{tmp_path}/s")
    for option in ("ca", "cert", "key"):
        assert "gone.pem: No such file" in refusal(*flags(pki, **{option: "gone.pem"}))
    assert "cannot use the CA certificate" in refusal(*flags(pki, ca="zoe/key.pem"))
    assert "mismatch" in refusal(*flags(pki, key="zoe/key.pem"))
    assert "encrypted" in refusal(*flags(pki, cert="ca/cert.pem", key="ca/key.pem"))


@pytest.mark.long
@pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI)
async def test_the_docker_cli_runs_a_command_in_a_task(tmp_path, pki):
    [port] = free_ports(1)
    address = f"tcp://127.0.0.1:{port}"
    env = {"PATH": os.environ["PATH"], "DOCKER_HOST": address, "DOCKER_CONFIG": str(tmp_path)}

    def docker(line, who="zoe", stdin=None):
        return subprocess.run(
            ["docker", "--tlsverify", *line.split()],
            env={**env, "DOCKER_CERT_PATH": str(pki / who)},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    command = [sys.executable, "-m", "pyswarm", "daemon", "--state-dir=state", "-H", address]
    with subprocess.Popen([*command, *flags(pki)], cwd=tmp_path) as process:
        try:
            await until(lambda: docker("version").returncode == 0)
            docker("swarm init --listen-addr 127.0.0.1:0 --advertise-addr 127.0.0.1")
            docker("service create -d --no-resolve-image --name web busybox sleep 600")
            await until(lambda: docker("ps -q").stdout != "")
            task, text = docker("ps -q").stdout.strip(), "line\n" * 100_000
            # `sort` writes only after the client has closed its sending side.
            assert docker(f"exec -i {task} sort", stdin=text).stdout == text
            assert docker("service ls", who="foreign").returncode == 1
        finally:
            process.terminate()
