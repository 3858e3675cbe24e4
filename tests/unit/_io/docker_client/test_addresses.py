"""Finding an engine as the docker CLI does: DOCKER_HOST, contexts, ssh, the usual sockets.

Each test has a home, a configuration and a ``PATH`` of its own, and reaches nothing else.
"""

import hashlib
import json
import os
import socket
import tempfile
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio
import trio.testing

from pyswarm._api.sdk.backends.docker.engine import SwarmEngine
from pyswarm._io.docker_client import EngineAddress, addresses, find_engine
from pyswarm._io.docker_client.ssh import ssh_command
from pyswarm.errors import InvalidArgument, Unavailable


@pytest.fixture
def env(tmp_path):
    return {"HOME": str(tmp_path), "DOCKER_CONFIG": str(tmp_path / "config")}


def make_context(env, name, host, **endpoint):
    directory = hashlib.sha256(name.encode()).hexdigest()
    meta = os.path.join(env["DOCKER_CONFIG"], "contexts", "meta", directory)
    os.makedirs(meta)
    content = {"Name": name, "Endpoints": {"docker": {"Host": host, **endpoint}}}
    with open(os.path.join(meta, "meta.json"), "w") as file:
        json.dump(content, file)
    return os.path.join(env["DOCKER_CONFIG"], "contexts", "tls", directory, "docker")


@pytest.mark.parametrize("address", [None, "docker"])
def test_environment_selects_the_engine_address(env, address):
    make_context(env, "farm", "tcp://192.0.2.1:2376")
    assert find_engine(address, {**env, "DOCKER_CONTEXT": "farm"}).text == "tcp://192.0.2.1:2376"
    both = {**env, "DOCKER_CONTEXT": "farm", "DOCKER_HOST": "unix:///here.sock"}
    assert find_engine(address, both).text == "unix:///here.sock"


def test_named_or_current_docker_context_is_used(env):
    certificates = make_context(env, "farm", "tcp://192.0.2.1:2376", SkipTLSVerify=True)
    os.makedirs(certificates)
    with open(os.path.join(env["DOCKER_CONFIG"], "config.json"), "w") as file:
        json.dump({"currentContext": "farm"}, file)
    wanted = ("tcp://192.0.2.1:2376", certificates, False)
    for found in (find_engine("farm", env), find_engine(None, env)):
        assert (found.text, str(found.certificates), found.verify) == wanted
    asked = {**env, "DOCKER_HOST": "unix:///here.sock"}
    assert find_engine("farm", asked).text == wanted[0]  # what is asked for comes first


def test_unknown_context_is_rejected(env):
    for address, more in [("farm", {}), (None, {"DOCKER_CONTEXT": "farm"})]:
        with pytest.raises(InvalidArgument, match="no docker context 'farm'"):
            find_engine(address, {**env, **more})


@pytest.mark.parametrize(
    ("address", "command"),
    [
        ("ssh://farm", ["--", "farm", "docker system dial-stdio"]),
        (
            "ssh://me@farm:2222/run/my%20docker.sock",
            [
                *("-l", "me", "-p", "2222", "--", "farm"),
                "docker --host 'unix:///run/my docker.sock' system dial-stdio",
            ],
        ),
        ("ssh://-oProxyCommand=x", ["--", "-oProxyCommand=x", "docker system dial-stdio"]),
        ("ssh://Me@Prod-1", ["-l", "Me", "--", "Prod-1", "docker system dial-stdio"]),
        ("ssh://[FD00::1]:22", ["-p", "22", "--", "FD00::1", "docker system dial-stdio"]),
    ],
)
def test_ssh_address_becomes_an_ssh_command(address, command):
    assert ssh_command(urlsplit(address))[4:] == command


@pytest.mark.parametrize("address", ["ssh://me:secret@farm", "ssh://farm?x=1", "ssh://", "ftp://x"])
def test_invalid_address_is_rejected_without_leaking_secrets(address):
    with pytest.raises(InvalidArgument) as caught:
        EngineAddress(address)
    assert "secret" not in str(caught.value)


@pytest.fixture
def ssh(tmp_path, monkeypatch):
    """A program called ssh that runs a script of the test's."""

    def script(text):
        program = tmp_path / "bin" / "ssh"
        program.parent.mkdir(exist_ok=True)
        program.write_text(f"#!/bin/sh\n{text}\n")
        program.chmod(0o755)
        monkeypatch.setenv("PATH", f"{program.parent}:/usr/bin:/bin")

    return script


async def test_bytes_go_through_ssh_both_ways(ssh):
    ssh("exec cat")
    stream = await EngineAddress("ssh://farm").dial()
    async with stream:
        await stream.send_all(b"hello")
        assert await stream.receive_some(100) == b"hello"
        await stream.send_eof()
        assert await stream.receive_some(100) == b""


async def test_ssh_error_output_is_reported(ssh):
    ssh("echo 'Host key verification failed.' >&2; exit 255")
    stream = await EngineAddress("ssh://farm").dial()
    async with stream:
        with pytest.raises(trio.BrokenResourceError, match="Host key verification failed"):
            await stream.receive_some(100)


async def test_missing_ssh_program_raises_unavailable(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Unavailable, match="ssh"):
        await EngineAddress("ssh://farm").dial()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become an ordinary user")
def test_unprivileged_user_finds_an_accessible_engine_socket(env, monkeypatch):
    """Root's Docker may not be opened, and the directory of root's Podman not even entered."""
    with tempfile.TemporaryDirectory() as top:
        os.chmod(top, 0o755)
        names = ("docker.sock", "podman/podman.sock", "own/mine.sock")
        places = [Path(top, name) for name in names]
        for path in places:
            path.parent.mkdir(exist_ok=True)
            with socket.socket(socket.AF_UNIX) as sock:
                sock.bind(str(path))
            path.chmod(0o600)
        os.chown(places[2], 1234, 1234)
        places[1].parent.chmod(0o700)
        monkeypatch.setattr(addresses, "_default_socket_paths", lambda env: iter(places))
        assert find_engine(None, env).socket == str(places[0])
        os.seteuid(1234)
        try:
            monkeypatch.setattr(os, "access", partial(os.access, effective_ids=True))
            assert find_engine(None, env).socket == str(places[2])
        finally:
            os.seteuid(0)


async def test_socket_without_a_listener_raises_unavailable(tmp_path):
    path = tmp_path / "engine.sock"
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind(str(path))
    with pytest.raises(Unavailable, match="Connection refused"):
        await EngineAddress(f"unix://{path}").dial()


def ask_after_a_login_of(seconds, monkeypatch):
    async def serve(stream):
        await trio.sleep(seconds)
        async for _ in stream:
            head = b"HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nContent-Length: 2\r\n\r\n"
            await stream.send_all(head + b"[]")

    async def main():
        async def dial(parts):
            near, far = trio.testing.memory_stream_pair()
            trio.lowlevel.spawn_system_task(serve, far)
            return near

        monkeypatch.setattr(addresses, "dial_ssh", dial)
        return await SwarmEngine(EngineAddress("ssh://farm")).ask("GET", "/nodes")

    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_slow_ssh_login_does_not_count_as_the_engines_silence(monkeypatch):
    assert ask_after_a_login_of(20, monkeypatch) == []
    with pytest.raises(Unavailable, match="does not answer within 40 s"):
        ask_after_a_login_of(3600, monkeypatch)


@pytest.mark.parametrize(
    "content", [b'{"currentContext": "caf\xe9"}', b"{", b"[]", b'{"currentContext": 7}']
)
def test_a_broken_configuration_does_not_select_the_default_engine(tmp_path, content):
    (tmp_path / "config.json").write_bytes(content)
    with pytest.raises(InvalidArgument, match=r"config\.json"):
        find_engine(env={"DOCKER_CONFIG": str(tmp_path)})
