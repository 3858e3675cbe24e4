"""The docker CLI's ``--external-ca`` with a real CFSSL."""

import shutil
import time

import pytest

from pyswarm.blocking import Cluster
from pyswarm.ca import RootCA
from support.ca_servers import cfssl_server
from support.docker_cli import opened
from support.swarms import executor

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(
        not all(map(shutil.which, ("cfssl", "docker"))), reason="needs both programs"
    ),
]

INIT = "swarm init --listen-addr 127.0.0.1:0 --advertise-addr 127.0.0.1"
INFO = "info --format '{{json .Swarm.Cluster.Spec.CAConfig}}'"


def option(url):
    return f"--external-ca protocol=cfssl,url={url}"


def join_worker(cli):
    addr = cli("n1", "info --format '{{range .Swarm.RemoteManagers}}{{.Addr}}{{end}}'")
    token = cli("n1", "swarm join-token -q worker")
    return Cluster.join(addr, token, listen_addr="127.0.0.1:0", executor=executor())


def signatures(folder):
    return (folder / "log").read_text().count("signed certificate")


def test_a_swarm_is_founded_on_cfssl_and_follows_it_to_another_address(tmp_path):
    root = RootCA.create(time.time())
    with opened() as cli, cfssl_server(tmp_path / "second", root) as second:
        with cfssl_server(tmp_path / "first", root) as first:
            cli.refused("n1", f"{INIT} {option(first)} --cert-expiry 24h", "certificates for 8760h")
            cli("n1", f"{INIT} {option(first)}")
            assert cli("n1", "swarm ca") == root.cert_pem.decode().strip()
            cli.firmly("n1", f"swarm update {option(first)} {option(second)}")
        before = signatures(tmp_path / "second")
        cli.daemons.stop("n1")
        cli.firmly("n1", "swarm update --task-history-limit 3")
        with join_worker(cli):
            assert signatures(tmp_path / "second") > before


def test_a_swarm_rotates_to_cfssl_with_mutual_tls_and_back(tmp_path):
    root, folder = RootCA.create(time.time()), tmp_path / "ca"
    with opened() as cli:
        cli("n1", INIT)
        both = root.cert_pem + cli("n1", "swarm ca").encode()
        with cfssl_server(folder, root, both) as url, join_worker(cli):
            cli.refused("n1", f"swarm update {option(url)}", "certificate verify failed")
            assert url not in cli("n1", INFO)
            cli("n1", f"swarm ca --rotate -q --ca-cert {folder}/ca {option(url)}")
            assert cli("n1", "swarm ca") == root.cert_pem.decode().strip()
            assert url in cli("n1", INFO)
            cli("n1", "swarm ca --rotate -q")
        assert url not in cli("n1", INFO)
        with join_worker(cli):
            assert cli("n1", "swarm ca") != root.cert_pem.decode().strip()
