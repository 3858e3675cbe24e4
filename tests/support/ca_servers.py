"""Real Vault and CFSSL servers on loopback."""

import json
import os
import socket
import subprocess
import time
from contextlib import contextmanager
from urllib.request import Request, urlopen

from pyswarm.ca import create_csr, create_key
from pyswarm.model import Identity, Role
from support.swarms import WAIT_S, free_ports


@contextmanager
def _serving(command, folder, port):
    env = {"PATH": os.environ["PATH"], "HOME": str(folder), "CHECKPOINT_DISABLE": "1"}
    env["DBUS_SESSION_BUS_ADDRESS"] = os.devnull  # or a library in Vault starts a session bus
    with (
        (folder / "log").open("ab") as log,
        subprocess.Popen(command, cwd=folder, env=env, stdout=log, stderr=log) as process,
    ):
        try:
            deadline = time.monotonic() + WAIT_S
            while not _listens(port):
                is_starting = process.poll() is None and time.monotonic() < deadline
                assert is_starting, (folder / "log").read_text()
                time.sleep(0.05)
            yield process
        finally:
            process.kill()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Vault:
    """A Vault with a root at ``pki``, an intermediate at ``pki_int``, and KV at ``secret``."""

    def __init__(self, url, process):
        self.url, self.process, self._token = url, process, ""
        keys = self.write("sys/init", secret_shares=1, secret_threshold=1)
        self._token, (self._key,) = keys["root_token"], keys["keys"]
        self.unseal()
        self.write("sys/mounts/secret", type="kv", options={"version": "2"})
        for mount in "pki", "pki_int":
            self.write(f"sys/mounts/{mount}", type="pki", config={"max_lease_ttl": "87600h"})
        root = self.write("pki/root/generate/internal", common_name="Root", ttl="87600h")
        self.root = root["certificate"]
        self.intermediate = self.replace_intermediate()

    def write(self, path, **body):
        headers = {"X-Vault-Token": self._token}
        request = Request(f"{self.url}/v1/{path}", json.dumps(body).encode(), headers)
        with urlopen(request, timeout=WAIT_S) as response:
            answer = json.loads(response.read() or "{}")
        return answer.get("data") or answer

    def unseal(self):
        self.write("sys/unseal", key=self._key)

    def replace_intermediate(self):
        csr = self.write("pki_int/intermediate/generate/internal", common_name="Issuing")["csr"]
        signed = self.write("pki/root/sign-intermediate", csr=csr, use_csr_values=True, ttl="8760h")
        pem = signed["certificate"]
        imported = self.write("pki_int/intermediate/set-signed", certificate=f"{pem}\n{self.root}")
        self.write("pki_int/config/issuers", default=imported["imported_issuers"][0])
        return pem

    def cross_sign(self, pem):
        return self.write("pki/root/sign-self-issued", certificate=pem.decode())["certificate"]

    def token_for(self, policy):
        self.write("sys/policies/acl/swarm", policy=policy)
        created = self.write("auth/token/create", policies=["swarm"], no_default_policy=True)
        return created["auth"]["client_token"]


@contextmanager
def vault_server(folder):
    (port,) = free_ports(1)
    folder.mkdir()
    url = f"http://127.0.0.1:{port}"
    config = {
        "storage": {"inmem": {}},
        "listener": {"tcp": {"address": f"127.0.0.1:{port}", "tls_disable": True}},
        "api_addr": url,
        "disable_clustering": True,
        "disable_mlock": True,
    }
    (folder / "config.json").write_text(json.dumps(config))
    with _serving(["vault", "server", "-config=config.json"], folder, port) as process:
        yield Vault(url, process)


@contextmanager
def cfssl_server(folder, root, client_roots=b""):
    """Yield the URL of a CFSSL that signs with ``root``. With ``client_roots``, it uses mutual
    TLS."""
    (port,) = free_ports(1)
    folder.mkdir()
    usages = ["signing", "key encipherment", "server auth", "client auth"]
    ca = {"expiry": "8760h", "usages": ["cert sign", "crl sign"], "is_ca": True}
    ca["ca_constraint"] = {"is_ca": True}  # the spelling after CFSSL 1.2
    signing = {"default": {"expiry": "8760h", "usages": usages}, "profiles": {"CA": ca}}
    files = {"ca": root.cert_pem, "ca-key": root.key_pem}
    files["config"] = json.dumps({"signing": signing}).encode()
    if client_roots:
        key, identity = create_key(), Identity("cfssl", Role.WORKER, "none")
        cert = root.sign(create_csr(key), identity, time.time(), hosts="127.0.0.1")
        files |= {"tls-key": key, "tls-cert": cert, "mutual-tls-ca": client_roots}
    command = ["cfssl", "serve", "-address=127.0.0.1", f"-port={port}"]
    for name, data in files.items():
        (folder / name).write_bytes(data)
        command.append(f"-{name}={name}")
    with _serving(command, folder, port):
        yield f"{'https' if client_roots else 'http'}://127.0.0.1:{port}/api/v1/cfssl/sign"
