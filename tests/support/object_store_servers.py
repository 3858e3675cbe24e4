"""HTTP servers on loopback that stand in for object stores, or inject faults in front of one."""

from __future__ import annotations

import base64
import os
import re
import threading
import time
from contextlib import contextmanager
from email.utils import formatdate
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest
import trio

import pyswarm
from pyswarm import BackupPolicy
from pyswarm._api.sdk.backends.local.restoring import summarize
from pyswarm._core.backups import layout
from pyswarm._runtime.cloud.cloud_store import CloudStore
from support.replicas import SECRET

ACCOUNT, KEY = "pyswarm", base64.b64encode(b"a made-up key").decode()


class Proxy(ThreadingHTTPServer):
    """Forwards requests to a local port, unless ``fault(request)`` handles them and returns True.
    Without a port, it refuses everything."""

    def __init__(self, port: int | None) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.port, self.url, self.seen = port, f"http://127.0.0.1:{self.server_port}", []
        self.fault = lambda request: False
        self.seconds_per_piece = 0.0

    def handle_error(self, *_):
        pass  # a client has hung up


class Request(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def answer(self, status, body=b"", headers=()):
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        for start in range(0, len(body), 32 * 1024):
            time.sleep(self.server.seconds_per_piece)
            self.wfile.write(body[start : start + 32 * 1024])
        return True

    def refuse(self, status, code):
        return self.answer(status, f"<Error><Code>{code}</Code></Error>".encode())

    def forward(self):
        connection = HTTPConnection("127.0.0.1", self.server.port)
        try:
            connection.request(self.command, self.path, self.body, dict(self.headers))
            reply = connection.getresponse()
            return reply.status, reply.read(), reply.getheaders()
        finally:
            connection.close()

    def serve(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.seen.append(self)
        if self.server.fault(self):
            return
        if self.server.port is None:
            self.refuse(403, "AccessDenied")
        else:
            self.answer(*self.forward())

    do_GET = do_PUT = do_POST = do_DELETE = do_CONNECT = serve


@contextmanager
def serving(port=None):
    with Proxy(port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()


@pytest.fixture(autouse=True)
def no_cloud_settings(monkeypatch, tmp_path):
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "CLOUDSDK_", "BOTO_", "REQUESTS_CA")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("NO_GCE_CHECK", "true")
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@pytest.fixture
def refusing(monkeypatch):
    """A server that refuses everything, and also stands in for the metadata service."""
    with serving() as proxy:
        for name in "AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT":
            monkeypatch.setenv(name, proxy.url)
        for name in "GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP":
            monkeypatch.setenv(name, proxy.url.removeprefix("http://"))
        yield proxy


def failure(location: str, **options) -> pyswarm.SwarmError:
    with pytest.raises(pyswarm.SwarmError) as caught:
        trio.run(
            lambda: summarize(BackupPolicy(location, options=options), SECRET, None, verify=False)
        )
    return caught.value


class Bucket(dict):
    """The objects of a bucket, as a proxy's ``fault`` that speaks the stores' XML APIs."""

    page_keys = 3

    def __call__(self, request):
        url = urlsplit(request.path)
        key = unquote(url.path).removeprefix("/bucket").removeprefix("/")
        if request.command == "POST":
            keys = re.findall("<Key>(.*?)</Key>", request.body.decode())
            for key in keys:
                self.pop(key, None)
            deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
            return request.answer(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())
        if not key:
            return request.answer(200, self.listing(dict(parse_qsl(url.query))).encode())
        if request.command == "PUT" and self.setdefault(key, request.body) is not request.body:
            return request.refuse(412, "PreconditionFailed")
        if (data := self.get(key)) is None:
            return request.refuse(404, "NoSuchKey")
        headers = [("ETag", '"1"'), ("Last-Modified", formatdate(usegmt=True))]
        return request.answer(200, data if request.command == "GET" else b"", headers)

    def listing(self, query):
        is_azure = "comp" in query
        after = bytes.fromhex(query.get("continuation-token", query.get("marker", ""))).decode()
        after = after or query.get("start-after", query.get("startFrom", ""))
        keys = sorted(key for key in list(self) if key.startswith(query["prefix"]) and key > after)
        entry, text = AZURE_ENTRY if is_azure else S3_ENTRY, ""
        for key in keys[: self.page_keys]:
            escaped = re.sub("[\0-\37&<]", lambda match: f"&#{ord(match[0])};", key)
            text += entry.format(escaped, int(not key.endswith("/")))
        text = f"<Blobs>{text}</Blobs>" if is_azure else f"<Name>bucket</Name>{text}"
        if len(keys) > self.page_keys:
            tag = "NextMarker" if is_azure else "NextContinuationToken"
            text += f"<{tag}>{keys[self.page_keys - 1].encode().hex()}</{tag}>"
        return f"<Result>{text}</Result>"


S3_ENTRY = (
    "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2027-01-04T00:00:00Z</LastModified>"
    "</Contents>"
)
AZURE_ENTRY = (
    "<Blob><Name>{}</Name><Properties><Last-Modified>Mon, 04 Jan 2027 00:00:00 GMT</Last-Modified>"
    "<Content-Length>{}</Content-Length><Content-Type>a/b</Content-Type></Properties></Blob>"
)
OWN_NAMES = sorted(map(layout.record_name, range(1, 8)))
ODD_NAMES = ["/x", "../x", "old//x", "z/./x", "a\tb", "z\1", "z\0", "z\x7f", "z\uffff"]


def odd_bucket(prefix: str) -> Bucket:
    every_name = (*OWN_NAMES, *(f"log/{name}" for name in ODD_NAMES))
    return Bucket.fromkeys(f"{prefix}/{name}".lstrip("/") for name in every_name)


def own_names(location: str, after: str = "", **options) -> list[str]:
    pages = CloudStore(BackupPolicy(location, options=options)).list("log", after, 5.0)
    return [name for page in pages for name in page if name > after and layout.sequence_of(name)]
