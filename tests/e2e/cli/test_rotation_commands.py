"""The commands read the files of a new root, and say which nodes a rotation waits for."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from pyswarm import new_secret
from pyswarm.blocking import Cluster
from pyswarm.ca import RootCA
from pyswarm.cli.commands import pyswarm
from support.swarms import executor, free_ports

pytestmark = pytest.mark.long


def test_status_names_the_node_that_delays_a_rotation(tmp_path):
    addr, secret = f"127.0.0.2:{free_ports(1)[0]}", new_secret()

    def run(line):
        arguments = ["--on", f"pyswarm://{addr}", *line.split()]
        return CliRunner().invoke(pyswarm, arguments, env={"PYSWARM_SECRET": secret}).output

    options = {"peers": [addr], "secret": secret, "listen_addr": addr, "executor": executor()}
    with Cluster.form(tmp_path / "a", name="a", **options) as first:
        options = {"listen_addr": "127.0.0.2:0", "executor": executor()}
        with Cluster.join(addr, first.join_token(), name="absent", **options):
            assert "rotation" not in run("status")
        assert "has begun" in run("swarm rotate-keys --detach")
        (line,) = (line for line in run("status").splitlines() if line.startswith("rotation"))
        assert "absent" in line


def test_the_encoding_and_any_text_around_the_blocks_of_a_new_root_do_not_matter(tmp_path):
    state, cert, key = (tmp_path / name for name in ("state", "cert.pem", "key.pem"))
    with Cluster.open_or_init(state, shared=True, executor=executor()) as cluster:
        root = RootCA.create(cluster.now())
        cert.write_bytes(b"friendlyName: M\xfcller\n" + root.cert_pem)
        key.write_text(root.key_pem.decode(), "utf-16")
        line = f"--on {state} swarm ca --rotate -q --ca-cert {cert} --ca-key {key}"
        assert root.cert_pem.decode() in CliRunner().invoke(pyswarm, line.split()).output
