"""A PEM file that PowerShell has saved is refused with its name and the cause."""

import pytest

from pyswarm._io.net.tls_server import certificate_context
from pyswarm.errors import InvalidArgument, Unavailable
from pyswarm.executors import EngineAddress

PEM = "-----BEGIN CERTIFICATE-----\n"


def test_a_server_names_the_file_in_utf_16(tmp_path):
    (tmp_path / "cert.pem").write_text(PEM)
    (tmp_path / "key.pem").write_text(PEM, "utf-16")
    with pytest.raises(InvalidArgument, match=r"key\.pem is encoded in UTF-16"):
        certificate_context(tmp_path / "cert.pem", tmp_path / "key.pem")


@pytest.mark.parametrize("name", ["ca.pem", "cert.pem", "key.pem"])
async def test_a_client_of_an_engine_names_the_file_in_utf_16(tmp_path, name):
    (tmp_path / name).write_text(PEM, "utf-16")
    with pytest.raises(Unavailable, match=f"{name} is encoded in UTF-16"):
        await EngineAddress("tcp://127.0.0.1:1", tmp_path).dial()
