"""What lies below the simulated store: obstore, credentials, and Azurite behind a faulty proxy.

Every client is given an endpoint on the loopback interface, and made-up keys.
"""

from __future__ import annotations

import base64
import hmac
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress
from email.utils import formatdate
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, quote_plus, unquote, urlsplit

import pytest
import trio

import pyswarm
from e2e.sdk.test_continuous_backup import SECRET, backed_up, names, node, problems
from pyswarm import BackupPolicy, Cluster
from pyswarm.backups import layout, requests
from pyswarm.runtime.cloud_store import CloudStore
from pyswarm.sdk.backends.local.restoring import summarize
from swarms import WAIT_S, executor, free_ports, until

pytest.importorskip("obstore")

ACCOUNT, KEY = "pyswarm", base64.b64encode(b"a made-up key").decode()
S3_KEYS = {"access_key_id": "made-up", "secret_access_key": "made-up", "region": "local"}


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

    do_GET = do_PUT = do_POST = do_DELETE = serve


@contextmanager
def serving(port=None):
    with Proxy(port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()


@pytest.fixture(autouse=True)
def _no_cloud_settings(monkeypatch, tmp_path):
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "CLOUDSDK_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("NO_GCE_CHECK", "true")
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@pytest.fixture
def refusing(monkeypatch):
    """A server that refuses everything, and also stands in for the metadata service."""
    with serving() as proxy:
        monkeypatch.setenv("AWS_METADATA_ENDPOINT", proxy.url)
        for name in "GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP":
            monkeypatch.setenv(name, proxy.url.removeprefix("http://"))
        yield proxy


def failure(location: str, **options) -> pyswarm.SwarmError:
    with pytest.raises(pyswarm.SwarmError) as caught:
        trio.run(
            lambda: summarize(BackupPolicy(location, options=options), SECRET, None, verify=False)
        )
    return caught.value


# -- settings and errors


@pytest.mark.parametrize("name", ["endpoint_url", "aws_endpoint", "config", "AWS_ENDPOINT_URL"])
def test_every_spelling_of_an_http_endpoint_works(refusing, monkeypatch, name):
    options = {name: {"endpoint": refusing.url} if name == "config" else refusing.url}
    if name.isupper():
        monkeypatch.setenv(name, options.pop(name))
    error = failure("s3://bucket/app", **S3_KEYS, **options)
    assert error.message.endswith("for listing: 403 Forbidden: AccessDenied")
    assert len(refusing.seen) == 1


def test_an_error_never_shows_a_signature(monkeypatch):
    monkeypatch.setattr(requests, "FIRST_ATTEMPTS", 1)
    monkeypatch.setenv("AZURE_STORAGE_ENDPOINT", f"http://127.0.0.1:{free_ports(1)[0]}")
    options = {"sas_key": "sig=hunter2", "retry_config": {"max_retries": 0}}
    error = failure("az://container/app", account_name=ACCOUNT, **options)
    assert isinstance(error, pyswarm.Unavailable) and "Connection refused" in error.message
    assert "hunter2" not in error.message


async def test_a_refusal_is_reported_at_once_with_its_present_cause(tmp_path, refusing):
    async with Cluster.open_or_init(tmp_path / "state", executor=executor()):
        pass
    options = {**S3_KEYS, "endpoint": refusing.url}
    async with node(
        tmp_path, "state", BackupPolicy("s3://b/app", secret=SECRET, options=options)
    ) as one:
        assert "AccessDenied" in (await problems(one))["backup"]
        refusing.fault = lambda request: request.refuse(404, "NoSuchBucket")
        await until(lambda: "NoSuchBucket" in one._backend.node.backup.progress().problem)
        await one.crash()


@pytest.mark.parametrize(
    "place",
    [Path("s3://bucket/app"), Path("gs://bucket").absolute(), "s3:bucket", "s3//b", "s3:///app"],
)
def test_a_mangled_url_is_refused(place):
    with pytest.raises(pyswarm.InvalidArgument):
        BackupPolicy(place)


def test_a_mangled_url_is_no_target_of_a_restore(tmp_path):
    with pytest.raises(pyswarm.InvalidArgument, match="mangled URL"):
        pyswarm.restore(BackupPolicy(tmp_path / "backup", secret=SECRET), tmp_path / "s3://bucket")


def test_a_file_url_that_has_lost_a_slash_is_refused(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for place in f"file:/{tmp_path}/backup", f"file://localhost{tmp_path}/backup":
        assert f"write file://{tmp_path}/backup " in failure(place).hint
    (tmp_path / tmp_path.parts[1]).mkdir()  # as an earlier release has left it
    for place in f"file:/{tmp_path}/backup", "file://./backup", "file://relative-backup":
        assert isinstance(failure(place), pyswarm.NotFound)


# -- foreign keys


class Bucket(dict):
    """The objects of a bucket, as a proxy's ``fault`` that speaks the XML API of S3 and GCS."""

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
        prefix, encoding = query["prefix"], query.get("encoding-type")
        after = bytes.fromhex(query.get("continuation-token", "")).decode()
        after = after or query.get("start-after", "")
        keys = sorted(key for key in list(self) if key.startswith(prefix) and key > after)
        text = f"<EncodingType>{encoding}</EncodingType>" if encoding else ""
        for key in keys[: self.page_keys]:
            if "delimiter" in query and "/" in key.removeprefix(prefix):
                folder = prefix + key.removeprefix(prefix).partition("/")[0]
                text += f"<CommonPrefixes><Prefix>{folder}/</Prefix></CommonPrefixes>"
                continue
            escaped = re.sub("[\0-\37]", lambda match: f"&#{ord(match[0])};", key)
            text += f"<Contents><Key>{quote_plus(key) if encoding else escaped}</Key><Size>1</Size>"
            text += "<LastModified>2027-01-04T00:00:00Z</LastModified></Contents>"
        if len(keys) > self.page_keys:
            token = keys[self.page_keys - 1].encode().hex()
            text += f"<NextContinuationToken>{token}</NextContinuationToken>"
        return f"<ListBucketResult>{text}</ListBucketResult>"


ODD_NAMES = ["/x", "../x", "old//x", "z/./x", "a\tb", "z\1", "z\0"]


@pytest.mark.parametrize(
    ("scheme", "odd"), [("s3", name) for name in ODD_NAMES] + [("gs", "/x"), ("gs", "old//x")]
)
def test_a_key_that_obstore_rejects_hides_no_other_name(refusing, monkeypatch, scheme, odd):
    monkeypatch.setattr("pyswarm.runtime.cloud_store.PAGE_NAMES", 2)
    own = sorted(map(layout.record_name, range(1, 8)))
    refusing.fault = Bucket.fromkeys(f"my app/{name}" for name in (*own, f"log/{odd}"))
    s3 = {**S3_KEYS, "endpoint": refusing.url}
    options = s3 if scheme == "s3" else {"base_url": refusing.url, "skip_signature": True}
    store = CloudStore(BackupPolicy(f"{scheme}://bucket/my app", options=options))
    for after, expected in ("", own), (own[4], own[5:]):
        listed = [name for page in store.list("log", after, 5.0) for name in page]
        assert [name for name in listed if name > after and layout.sequence_of(name)] == expected


def test_a_listing_that_cannot_be_read_names_the_key_and_never_looks_empty(refusing):
    bucket = Bucket({"app/log/a\tb": b""})
    refusing.fault = lambda request: "X-Amz-Signature" not in request.path and bucket(request)
    error = failure("s3://bucket/app", **S3_KEYS, endpoint=refusing.url)
    assert isinstance(error, pyswarm.Unavailable) and "app/log/a" in error.message


@pytest.mark.long
async def test_foreign_keys_stop_no_start_expiry_verification_or_restore(tmp_path, refusing):
    odd = {f"app/{folder}{name}" for folder in ("", "log/", "snapshots/") for name in ODD_NAMES}
    bucket = refusing.fault = Bucket.fromkeys(odd, b"")
    bucket.page_keys = 1000
    options = {**S3_KEYS, "endpoint": refusing.url}
    backup = BackupPolicy(
        "s3://bucket/app", secret=SECRET, interval=0.02, keep=0.1, options=options
    )
    async with node(tmp_path, "first", backup) as cluster:
        await backed_up(cluster)
        first_objects, written = set(bucket) - odd, []
        with trio.fail_after(WAIT_S):
            while any(name in bucket for name in first_objects):
                written.append(await cluster.configs.create(f"config-{len(written)}", b"x"))
                await trio.sleep(0.2)
        assert (await cluster.status()).backup_failures == 0
    assert (await summarize(backup, None, None, verify=True)).is_closed
    async with node(tmp_path, "second", backup) as cluster:
        assert len(await names(cluster)) == len(written)
    assert odd <= set(bucket)


# -- credentials


def test_a_disabled_metadata_service_is_not_asked(refusing, monkeypatch):
    error = failure("s3://bucket/app", endpoint=refusing.url)
    assert "AWS_EC2_METADATA_DISABLED" in error.message and not refusing.seen
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "false")
    failure("s3://bucket/app", endpoint=refusing.url)
    assert refusing.seen[0].path == "/latest/api/token"


def test_a_pods_role_needs_no_metadata_service(tmp_path, refusing, monkeypatch):
    (tmp_path / "token").write_text("made-up")
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{refusing.url}/role")
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(tmp_path / "token"))
    failure("s3://bucket/app", endpoint=refusing.url)
    assert {request.path for request in refusing.seen} == {"/role"}


def write_aws_profile(home: Path, monkeypatch, endpoint: str) -> None:
    (home / ".aws").mkdir()
    keys = "aws_access_key_id = from-profile\naws_secret_access_key = made-up"
    (home / ".aws/credentials").write_text(f"[shop]\n{keys}\n")
    (home / ".aws/config").write_text(
        f"[profile shop]\nregion = moon-1\nendpoint_url = {endpoint}\n"
    )
    monkeypatch.setenv("AWS_PROFILE", "shop")


@pytest.mark.long
@pytest.mark.release
def test_an_aws_profile_gives_the_keys_the_region_and_the_endpoint(tmp_path, monkeypatch, refusing):
    pytest.importorskip("boto3")
    write_aws_profile(tmp_path, monkeypatch, refusing.url)
    monkeypatch.setenv("AWS_PROXY_URL", refusing.url)  # whatever the endpoint, nothing leaves
    assert "AccessDenied" in failure("s3://bucket/app").message
    [request] = refusing.seen
    assert request.path.startswith(f"{refusing.url}/bucket")
    assert "from-profile/" in request.headers["Authorization"]
    assert "/moon-1/" in request.headers["Authorization"]
    monkeypatch.setenv("AWS_PROFILE", "typo")
    assert "typo" in failure("s3://bucket/app", endpoint=refusing.url).message


def test_without_boto3_the_error_says_that_the_profile_is_ignored(tmp_path, monkeypatch, refusing):
    write_aws_profile(tmp_path, monkeypatch, refusing.url)
    monkeypatch.setitem(sys.modules, "botocore.session", None)
    assert "boto3 is not installed" in failure("s3://bucket/app", endpoint=refusing.url).message


def write_external_account(home: Path, monkeypatch, url: str) -> None:
    (home / "token").write_text("from the platform")
    account = {
        "type": "external_account",
        "audience": "made-up",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{url}/token",
        "universe_domain": "invalid",
        "credential_source": {"file": str(home / "token")},
    }
    (home / "account.json").write_text(json.dumps(account))
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(home / "account.json"))


@pytest.mark.long
@pytest.mark.release
def test_googles_external_account_is_exchanged_for_a_token(tmp_path, monkeypatch, refusing):
    pytest.importorskip("google.auth.transport.requests")
    write_external_account(tmp_path, monkeypatch, refusing.url)
    token = json.dumps({"access_token": "exchanged", "expires_in": 3600}).encode()
    refusing.fault = lambda request: request.path == "/token" and request.answer(200, token)
    assert "AccessDenied" in failure("gs://bucket/app", base_url=refusing.url).message
    assert refusing.seen[-1].headers["Authorization"] == "Bearer exchanged"


def test_without_google_auth_the_error_names_it(tmp_path, monkeypatch, refusing):
    write_external_account(tmp_path, monkeypatch, refusing.url)
    monkeypatch.setitem(sys.modules, "google.auth", None)
    assert "needs google-auth" in failure("gs://bucket/app", base_url=refusing.url).message


# -- Azurite


@pytest.fixture(scope="module")
def azurite_port(tmp_path_factory):
    if shutil.which("azurite-blob") is None:
        pytest.skip("not installed: azurite")
    [port] = free_ports(1)
    command = ["azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", str(port), "--silent"]
    command += ["--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck"]
    environment = {"PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    folder = tmp_path_factory.mktemp("azurite")
    with subprocess.Popen(
        command, cwd=folder, env=environment, stdout=subprocess.DEVNULL
    ) as server:
        try:
            deadline = time.monotonic() + 2 * WAIT_S
            while True:
                with suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
                    break
                assert server.poll() is None and time.monotonic() < deadline
                time.sleep(0.2)
            create_container(port, "swarms")
            yield port
        finally:
            server.kill()


def create_container(port: int, name: str) -> None:
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
    lines = ["PUT", *[""] * 11, *(f"{key}:{value}" for key, value in headers.items())]
    text = "\n".join([*lines, f"/{ACCOUNT}/{ACCOUNT}/{name}", "restype:container"])
    signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), text.encode(), "sha256"))
    headers["Authorization"] = f"SharedKey {ACCOUNT}:{signature.decode()}"
    connection = HTTPConnection("127.0.0.1", port)
    connection.request("PUT", f"/{ACCOUNT}/{name}?restype=container", headers=headers)
    assert connection.getresponse().status == 201
    connection.close()


@pytest.fixture
def azure(azurite_port, monkeypatch, tmp_path):
    """A proxy in front of Azurite, whose ``policy`` returns a new location behind it."""
    with serving(azurite_port) as proxy:
        monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", ACCOUNT)
        monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", KEY)
        monkeypatch.setenv("AZURE_STORAGE_USE_EMULATOR", "true")
        monkeypatch.setenv("AZURITE_BLOB_STORAGE_URL", proxy.url)
        location = f"az://swarms/{tmp_path.name}"
        proxy.policy = lambda **fields: BackupPolicy(
            location, secret=SECRET, interval=0.1, **fields
        )
        yield proxy


@pytest.mark.long
@pytest.mark.release
async def test_azure_stores_expires_verifies_and_restores(tmp_path, azure):
    backup = azure.policy(keep=1)
    async with node(tmp_path, "first", backup) as cluster:
        written = []
        with trio.fail_after(WAIT_S):
            while not any(request.command in ("POST", "DELETE") for request in azure.seen):
                written.append(await cluster.configs.create(f"config-{len(written)}", b"x"))
                await trio.sleep(0.5)
        await backed_up(cluster)
        assert "backup" not in await problems(cluster)
    assert (await summarize(backup, None, None, verify=True)).is_closed
    async with node(tmp_path, "second", backup) as cluster:
        assert len(await names(cluster)) == len(written)


@pytest.mark.long
@pytest.mark.release
async def test_a_stop_outlasts_an_outage_a_conflict_a_stall_and_a_lost_answer(
    tmp_path, azure, monkeypatch
):
    monkeypatch.setattr(requests, "STALL_S", 1.0)
    done = threading.Event()
    faults = [lambda request: request.refuse(503, "ServerBusy")] * 15
    faults += [lambda request: request.refuse(409, "Conflict"), lambda request: done.wait(WAIT_S)]
    faults += [lambda request: request.forward()]
    async with node(tmp_path, "first", azure.policy()) as cluster:
        await backed_up(cluster)
        azure.fault = lambda request: request.command == "PUT" and faults and faults.pop(0)(request)
        await cluster.configs.create("last", b"x")
    done.set()
    assert not faults
    async with node(tmp_path, "second", azure.policy()) as cluster:
        assert await names(cluster) == ["last"]


@pytest.mark.long
@pytest.mark.release
async def test_a_download_may_take_long_while_it_moves(tmp_path, azure, monkeypatch):
    async with node(tmp_path, "first", azure.policy()) as cluster:
        await cluster.configs.create("large", os.urandom(480_000))
    monkeypatch.setattr(requests, "STALL_S", 1.0)
    monkeypatch.setattr(requests, "STALL_MAX_S", 1.0)
    azure.seconds_per_piece = 0.12
    pyswarm.restore(azure.policy(), tmp_path / "second")
    async with Cluster.open(tmp_path / "second", executor=executor()) as cluster:
        assert await names(cluster) == ["large"]
