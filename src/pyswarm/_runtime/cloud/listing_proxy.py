"""Lets obstore list a folder that holds keys which it cannot represent.

Buckets allow keys with ``//``, ``/../`` or control characters, but obstore rejects the whole page
of a listing that has one. It can neither shorten a page nor return it unparsed, so no other request
finds the backup's own names on that page: a prefix must be a whole folder, and an offset skips only
earlier keys. Nor can the names be guessed, since the first records expire and snapshots have random
names.

Such a listing is repeated through a proxy in this process, which renames the foreign keys in the
answers. obstore still finds the credentials, and builds and signs the requests, so this works alike
for all stores. The proxy ends obstore's TLS connection, and makes its own according to the client's
options. It listens on the loopback interface only during the listing, and requires a password.
"""

from __future__ import annotations

import hmac
import re
import secrets
import ssl
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any
from urllib.parse import SplitResult, urlsplit
from urllib.request import getproxies

import trio

from pyswarm._io.ioutil.clock import wall_time
from pyswarm._io.ioutil.host.paths import as_private_file
from pyswarm._io.ioutil.net.http_request import send_request
from pyswarm._io.ioutil.net.proxies import authorization, proxy_for
from pyswarm._io.ioutil.net.tls_server import certificate_context
from pyswarm._runtime.cloud.cloud_settings import hiding_variables
from pyswarm.ca import RootCA
from pyswarm.errors import SwarmError

PAGE_BYTES_MAX = 64 * 1024 * 1024  # Azure lists 5,000 names of up to 1,024 escaped characters
STOP_POLL_S = 0.02

_KEY = re.compile(rb"(?<=<Key>)[^<]*|(?<=<Name>)[^<]*")  # Azure calls a key a name
_PLAIN_NAME = re.compile(rb"[\w-]+")
_HOP_HEADERS = ("connection", "content-length", "proxy-authorization", "transfer-encoding")


@contextmanager
def renaming_foreign_keys(
    client: Any, folder: str, limit_s: float, hidden: Sequence[str] = ()
) -> Iterator[Any]:
    """Yield a copy of an obstore client that can list ``folder`` whatever keys it holds. The copy
    does not see the variables in ``hidden``."""
    depth = len(f"{client.prefix or ''}/{folder}".lstrip("/").split("/"))
    options = client.client_options
    with _Proxy(options, depth, limit_s) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(STOP_POLL_S,), daemon=True).start()
        try:
            to_proxy = {"proxy_url": proxy.url, "proxy_excludes": ""}
            to_proxy |= {"allow_invalid_certificates": "true", "http2_only": "false"}
            with hiding_variables(hidden):
                copy = type(client)(
                    prefix=client.prefix,
                    config=client.config,
                    client_options=options | to_proxy,
                    retry_config=client.retry_config,
                    credential_provider=client.credential_provider,
                )
            yield copy
        finally:
            proxy.shutdown()


def _rename_foreign_keys(page: bytes, depth: int) -> bytes:
    """Give a plain name to every key in a listing of a folder that has ``depth`` segments. Removing
    the keys instead could leave many empty pages, which would not count as progress."""

    def rename(key: re.Match[bytes]) -> bytes:
        *folders, name = key[0].split(b"/", depth)
        is_foreign = len(folders) == depth and not _PLAIN_NAME.fullmatch(name)
        return b"/".join((*folders, b"foreign")) if is_foreign else key[0]

    return _KEY.sub(rename, page)


class _Proxy(ThreadingTCPServer):
    """Forwards requests as obstore would send them with these client options."""

    daemon_threads = True

    def __init__(self, options: Mapping[str, Any], depth: int, limit_s: float) -> None:
        self._options, self._depth = options, depth
        self._client_tls = _client_context(options)
        self.timeout_s = 2 * limit_s  # the listing's caller has given up by then
        identity = RootCA.create(wall_time())
        with as_private_file(identity.cert_pem + (identity.key_pem or b"")) as path:
            self.server_tls = certificate_context(path, path)
        super().__init__(("127.0.0.1", 0), _Connection)
        self.url = f"http://pyswarm:{secrets.token_hex()}@127.0.0.1:{self.server_address[1]}"

    async def forward(
        self, method: str, url: SplitResult, headers: Mapping[str, str], body: bytes
    ) -> tuple[int, Mapping[str, str], bytes]:
        """Return the status, the headers and the body of the answer."""
        tls = self._client_tls
        try:
            proxy = self._next_proxy(url)
            with trio.move_on_after(self.timeout_s):
                async with send_request(
                    url, method, headers, body, tls=tls, proxy=proxy, proxy_tls=tls
                ) as reply:
                    page = await reply.read(PAGE_BYTES_MAX)
                return reply.status, reply.headers, _rename_foreign_keys(page, self._depth)
        except SwarmError as error:
            return 502, {}, error.message.encode()
        return 504, {}, b""

    def _next_proxy(self, url: SplitResult) -> SplitResult | None:
        if address := self._options.get("proxy_url"):
            excludes = self._options.get("proxy_excludes", "")
        else:
            found = getproxies()
            address, excludes = found.get(url.scheme) or found.get("all", ""), found.get("no", "")
        # For obstore, ".example.com" includes example.com, and loopback addresses are not special.
        direct = [entry.strip().lstrip(".") for entry in excludes.split(",")]
        return proxy_for(url, {f"{url.scheme}_proxy": address}, direct)


class _Connection(BaseHTTPRequestHandler):
    """Serves one request, which follows a CONNECT request if its URL has the scheme https."""

    server: _Proxy
    _origin = ""

    def setup(self) -> None:
        self.request.settimeout(self.server.timeout_s)
        super().setup()

    def handle(self) -> None:
        with suppress(OSError):  # obstore has hung up
            self.handle_one_request()

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing, because a URL can hold a signature."""

    def parse_request(self) -> bool:
        if not super().parse_request():
            return False
        [(name, expected)] = authorization(urlsplit(self.server.url)).items()
        given = self.headers.get(name, "")
        if self._origin or hmac.compare_digest(given.encode(), expected.encode()):
            return True
        self.send_error(407)
        return False

    def do_CONNECT(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.finish()
        self._origin = f"https://{self.path}"
        with self.server.server_tls.wrap_socket(self.request, server_side=True) as self.request:
            self.setup()
            self.handle()

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url, headers = urlsplit(self._origin + self.path), _end_to_end(dict(self.headers))
        status, answered, page = trio.run(self.server.forward, self.command, url, headers, body)
        self.send_response_only(status)
        for name, value in (_end_to_end(answered) | {"Content-Length": str(len(page))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(page)

    do_POST = do_PUT = do_GET  # obstore gets its credentials through the proxy too


def _end_to_end(headers: Mapping[str, str]) -> dict[str, str]:
    return {
        name.title(): text for name, text in headers.items() if name.lower() not in _HOP_HEADERS
    }


def _client_context(options: Mapping[str, Any]) -> ssl.SSLContext:
    roots = (options.get(name, b"") for name in ("root_certificate", "proxy_ca_certificate"))
    bundle = b"\n".join(pem.encode() if isinstance(pem, str) else pem for pem in roots)
    if options.get("allow_invalid_certificates", "").lower() not in ("1", "true", "on", "yes", "y"):
        return _verifying_context(bundle.decode("ascii", "ignore").strip())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@cache  # loading the system's certificates takes longer than a listing
def _verifying_context(more_roots: str) -> ssl.SSLContext:
    # Unlike `create_default_context`, this is no stricter about private CAs than obstore is.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_default_certs()
    if more_roots:
        context.load_verify_locations(cadata=more_roots)
    return context
