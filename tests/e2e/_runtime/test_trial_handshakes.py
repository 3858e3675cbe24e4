"""A certificate that cryptography accepts and OpenSSL refuses is never installed."""

import shutil
import subprocess
import time

import pytest

from pyswarm import Cluster, InvalidArgument, TlsNetwork
from pyswarm._runtime import bootstrap
from pyswarm._runtime.tls.trial import is_usable
from pyswarm.ca import RootCA
from support.expiring import DAY_S, intermediate_ending_in
from support.swarms import WAIT_S, executor, until

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="needs the openssl command")

OPTIONS = {"listen_addr": "127.0.0.1:0"}


def openssl_root(folder, *, encoding="explicit", signer=(), mask="utf8only", name="company"):
    """Return a certificate and a key, by default as the ``openssl`` of macOS writes them."""
    (folder / "conf").write_text(
        f"[req]\ndistinguished_name=name\nstring_mask={mask}\n[name]\n"
        "[ca]\nbasicConstraints=critical,CA:true\nsubjectKeyIdentifier=hash\n"
    )
    for command in (
        f"ecparam -genkey -noout -name prime256v1 -param_enc {encoding} -out key",
        f"req -x509 -new -utf8 -config conf -extensions ca -key key -subj /CN={name} -days 999 "
        "-out cert",
    ):
        subprocess.run(["openssl", *command.split()], check=True, capture_output=True, cwd=folder)
    return (folder / "cert").read_bytes(), (folder / "key").read_bytes()


def signing_with(root):
    return lambda request: root.sign(request.csr, request.identity, time.time())


async def test_a_root_with_an_explicit_curve_is_refused(tmp_path):
    cert, key = openssl_root(tmp_path)
    with pytest.raises(InvalidArgument, match="named_curve"):
        async with Cluster.init(root_cert=cert, root_key=key, executor=executor()):
            pass
    network = TlsNetwork(external_ca=signing_with(RootCA.load(cert, key)))
    with pytest.raises(InvalidArgument, match="named_curve"):
        async with Cluster.init(root_cert=cert, network=network, executor=executor(), **OPTIONS):
            pass
    async with Cluster.init(network=network, executor=executor(), **OPTIONS) as cluster:
        for root in {"cert": cert, "key": key}, {"cert": cert}:
            with pytest.raises(InvalidArgument, match="named_curve"):
                await cluster.rotate_ca(**root)
        assert (await cluster.swarm()).root_ca.rotation is None


async def test_a_subject_that_cannot_be_read_is_refused(tmp_path):
    cert, key = openssl_root(tmp_path, encoding="named_curve", mask="nombstr", name="caf\xe9")
    with pytest.raises(InvalidArgument, match="subject"):
        async with Cluster.init(root_cert=cert, root_key=key, executor=executor()):
            pass


async def test_a_stored_root_that_fails_the_trial_opens_and_can_be_replaced(tmp_path, monkeypatch):
    cert, key = openssl_root(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr("pyswarm._api.sdk.core.try_root", lambda root: None)
        patch.setattr(bootstrap, "try_handshake", lambda credentials: None)
        options = {"state_dir": tmp_path / "state", "executor": executor(), **OPTIONS}
        async with Cluster.init(root_cert=cert, root_key=key, **options):
            pass
    async with Cluster.open(tmp_path / "state", executor=executor()) as cluster:
        endpoint = cluster._store_backend.node.endpoint
        assert not is_usable(endpoint.credentials)
        await (await cluster.rotate_ca()).wait(timeout=WAIT_S)
        assert is_usable(endpoint.credentials)


async def test_a_node_keeps_its_certificate_if_the_new_one_fails_the_trial(tmp_path, monkeypatch):
    async with Cluster.init(executor=executor(), **OPTIONS) as cluster:
        endpoint = cluster._store_backend.node.endpoint
        before = endpoint.credentials.chain_pem
        monkeypatch.setattr("pyswarm._api.sdk.core.try_root", lambda root: None)
        cert, key = openssl_root(tmp_path)
        await cluster.rotate_ca(cert=cert, key=key)

        async def is_reported():
            return "TLS handshake" in str((await cluster.health()).problems)

        await until(is_reported)
        assert endpoint.credentials.chain_pem == before


async def test_a_single_node_rotates_to_an_intermediate_whose_issuer_names_both_roots():
    root = RootCA.create(time.time())
    network = TlsNetwork(external_ca=signing_with(intermediate_ending_in(900 * DAY_S, root)))
    async with Cluster.init(network=network, executor=executor(), **OPTIONS) as cluster:
        await (await cluster.rotate_ca(cert=root.cert_pem)).wait(timeout=WAIT_S)
        assert (await cluster.swarm()).root_ca.cert == root.cert_pem
