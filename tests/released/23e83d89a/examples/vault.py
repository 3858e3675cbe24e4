"""HashiCorp Vault as a swarm's certificate authority, and as the source of its secrets.

The swarm then stores neither the root's key nor the payloads. Vault needs a PKI engine at
``pki_int``, whose intermediate outlasts the nodes' certificates, and a KV engine of version 2 at
``secret``. The managers' token needs only this policy::

    path "pki_int/sign-verbatim" { capabilities = ["update"] }
    path "secret/data/shop/*"    { capabilities = ["read"] }

``sign-verbatim`` signs any name, so give the swarm an intermediate of its own. To try it::

    vault kv put secret/shop/db password=hunter2
    VAULT_ADDR=https://… VAULT_TOKEN=… python examples/vault.py root.pem

A running swarm switches with ``cluster.rotate_ca(cert=root)``, once all its nodes run pyswarm 1.1
and its managers have these functions. ``pyswarm daemon --plugins vault`` gives them to a daemon.
To leave Vault, get ``cross_signed=`` for the next root from ``pki/root/sign-self-issued``.
"""

import asyncio
import json
import os
import ssl
import sys
from functools import cache
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

from pyswarm import Cluster, DriverRequest, NotFound, SigningRequest, TlsNetwork, Unavailable

TIMEOUT_S = 3  # less than pyswarm waits, so that the error names the cause

tls_context = cache(ssl.create_default_context)  # loading the system's roots is slow


def call_vault(path: str, body: dict[str, Any] | None = None) -> Any:
    """Return the data of Vault's response. pyswarm shows the messages of its own exceptions in
    ``health()``, but withholds those of others, which may contain a secret."""
    # The file is read for each call, because Vault Agent replaces a token before it expires.
    token = os.environ.get("VAULT_TOKEN") or (Path.home() / ".vault-token").read_text()
    url = f"{os.environ['VAULT_ADDR'].rstrip('/')}/v1/{quote(path)}"
    data = None if body is None else json.dumps(body).encode()
    request = Request(url, data, {"X-Vault-Token": token.strip()})
    context = tls_context(cafile=os.environ.get("VAULT_CACERT"))
    try:
        with urlopen(request, timeout=TIMEOUT_S, context=context) as response:
            return json.load(response)["data"]
    except HTTPError as error:
        with error:
            is_json = error.headers.get_content_type() == "application/json"
            reasons = json.load(error).get("errors") if is_json else None
        reason = " ".join(" ".join(reasons or [error.reason]).split())
        raise Unavailable(f"Vault refused {path}: {reason}") from None
    except OSError as error:
        raise Unavailable(f"Vault does not answer: {error}") from None


def sign(request: SigningRequest) -> str:
    """Return a node's certificate and its chain. The manager has checked the names in the CSR."""
    body = {
        "csr": request.csr.decode(),
        "ttl": int(request.expiry_s),
        "ext_key_usage": ["ServerAuth", "ClientAuth"],
    }
    signed = call_vault("pki_int/sign-verbatim", body)
    return "\n".join([signed["certificate"], *signed["ca_chain"]])


def fetch_secret(request: DriverRequest) -> str:
    """Return the current value of the secret with the options ``path`` and ``field``."""
    path, field = request.options["path"], request.options["field"]
    value = call_vault(f"secret/data/{path}")["data"].get(field)
    if value is None:
        raise NotFound(f"Vault's secret {path} has no field {field!r}")
    return value if isinstance(value, str) else json.dumps(value)


external_ca = sign
secret_drivers = {"vault": fetch_secret}


async def main(root_cert: bytes) -> None:
    async with Cluster.init(
        listen_addr="127.0.0.1:0",
        network=TlsNetwork(external_ca=external_ca),
        root_cert=root_cert,
        secret_drivers=secret_drivers,
    ) as cluster:
        options = {"path": "shop/db", "field": "password"}
        await cluster.secrets.create("db", driver="vault", driver_options=options)
        result = await cluster.run(
            ["sh", "-c", 'echo "The password has ${#PASSWORD} characters."'],
            env_secrets={"PASSWORD": "db"},
        )
        print(result.stdout, end="")


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).read_bytes()))
