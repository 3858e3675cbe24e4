"""Docker CLI credentials from its config file, helpers and environment, and their errors."""

from __future__ import annotations

import json
import os
from base64 import b64encode, urlsafe_b64encode
from pathlib import Path

import pytest

from pyswarm._io.registry import Credentials
from pyswarm._io.registry.dockerconfig import docker_credentials
from pyswarm.errors import InvalidArgument
from pyswarm.model.settings.auth import auth_header

HELPER = """#!/bin/sh
read server
case $server in
  token.example) echo '{"ServerURL": "x", "Username": "<token>", "Secret": "refresh"}' ;;
  none.example) echo "credentials not found in native keychain"; exit 1 ;;
  broken.example) echo "secret words"; exit 1 ;;
  *) echo '{"ServerURL": "x", "Username": "'$server'", "Secret": "kept"}' ;;
esac
"""


def basic(name: str, password: str) -> dict[str, str]:
    return {"auth": b64encode(f"{name}:{password}".encode()).decode()}


def variables(folder: Path, config: object) -> dict[str, str]:
    (folder / "config.json").write_text(json.dumps(config), encoding="utf-8-sig")
    helper = folder / "docker-credential-test"
    helper.write_text(HELPER)
    helper.chmod(0o755)
    return {"DOCKER_CONFIG": str(folder), "PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}


async def test_credentials_are_read_from_docker_config(tmp_path: Path) -> None:
    auths = {
        "https://index.docker.io/v1/": basic("hub", "a:b"),
        "https://old.example/v2/": basic("old", "c"),
        "token.example": {"identitytoken": "refresh"},
        "empty.example": {},
    }
    env = variables(tmp_path, {"auths": auths})
    images = ["nginx", "acme/app:1", "old.example/a", "token.example/b", "empty.example/c", "z.y/d"]
    found, warnings = await docker_credentials(images, env)
    assert {domain: Credentials.parse(text) for domain, text in found.items()} == {
        "docker.io": Credentials("hub", "a:b"),
        "old.example": Credentials("old", "c"),
        "token.example": Credentials(identity_token="refresh"),
    }
    assert warnings == ()
    env["DOCKER_AUTH_CONFIG"] = json.dumps({"auths": {"old.example": basic("given", "d")}})
    found, _ = await docker_credentials(["old.example/a"], env)
    assert Credentials.parse(found["old.example"]).username == "given"
    assert await docker_credentials(["nginx"], {"HOME": str(tmp_path / "none")}) == ({}, ())


@pytest.mark.skipif(os.name != "posix", reason="the helper is a shell script")
async def test_credential_helpers_are_called(tmp_path: Path) -> None:
    config = {"credsStore": "test", "credHelpers": {"gone.example": "missing"}}
    env = variables(tmp_path, config)
    hosts = ["token.example", "none.example", "broken.example", "gone.example", "a.example"]
    found, warnings = await docker_credentials([f"{host}/app" for host in hosts], env)
    assert Credentials.parse(found.pop("token.example")) == Credentials(identity_token="refresh")
    assert Credentials.parse(found.pop("a.example")) == Credentials("a.example", "kept")
    assert not found
    assert [text.rpartition(" for ")[2] for text in warnings] == [
        "broken.example",
        "gone.example: FileNotFoundError",
    ]


@pytest.mark.parametrize("text", ['{"auths": "hunter2', '["hunter2"]'])
async def test_a_malformed_file_is_named_and_not_shown(text: str, tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text(text)
    with pytest.raises(InvalidArgument, match=r"config\.json is no JSON object") as refused:
        await docker_credentials(["nginx"], {"DOCKER_CONFIG": str(tmp_path)})
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize("encode", [b64encode, urlsafe_b64encode])
def test_a_header_may_use_either_alphabet_of_base64(encode):
    header = encode(b'{"username": "u", "password": "???>>>"}').decode()
    assert Credentials.parse(auth_header(header)).password == "???>>>"
