"""A backup in a real S3 store, whose address and keys come from an AWS profile."""

import shutil
import socket
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest
import trio

from pyswarm import BackupPolicy, SwarmError
from pyswarm._api.sdk.backends.local.restoring import summarize
from support.backups import backed_up, names, node
from support.object_store_servers import no_cloud_settings as no_cloud_settings
from support.replicas import SECRET
from support.swarms import WAIT_S, free_ports

pytestmark = [pytest.mark.long, pytest.mark.release]

KEYS = {"AWS_ACCESS_KEY_ID": "made-up", "AWS_SECRET_ACCESS_KEY": "made-up-secret"}
SERVERS = [
    f"-{name}.port{kind}" for name in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")
]


@contextmanager
def seaweedfs(folder, ports):
    command = [shutil.which("weed"), "server", "-s3", "-ip=127.0.0.1", f"-dir={folder}"]
    command += ["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=64"]
    command += [f"{option}={port}" for option, port in zip(SERVERS, ports, strict=True)]
    with subprocess.Popen(command, cwd=folder, env=KEYS, stderr=subprocess.DEVNULL) as server:
        try:
            deadline = time.monotonic() + 2 * WAIT_S
            while True:
                with suppress(ConnectionError), socket.create_connection(("127.0.0.1", ports[0])):
                    break
                assert server.poll() is None and time.monotonic() < deadline
                time.sleep(0.2)
            yield
        finally:
            server.terminate()


@pytest.fixture
def store(tmp_path, monkeypatch, no_cloud_settings):
    """A function that runs the store, which has the bucket ``swarms``, during a block."""
    boto3 = pytest.importorskip("boto3")
    if shutil.which("weed") is None:
        pytest.skip("not installed: seaweedfs")
    ports = free_ports(len(SERVERS))
    for name in ".aws", "store":
        (tmp_path / name).mkdir()
    settings = f"region=local\nendpoint_url=http://127.0.0.1:{ports[0]}\n"
    keys = "".join(f"{name.lower()}={value}\n" for name, value in KEYS.items())
    profiles = (
        f"[profile shop]\n{settings}{keys}[profile wrong]\n{settings}{keys.replace('-secret', '')}"
    )
    (tmp_path / ".aws/config").write_text(profiles)
    monkeypatch.setenv("AWS_PROFILE", "shop")
    with seaweedfs(tmp_path / "store", ports):
        boto3.Session().client("s3").create_bucket(Bucket="swarms")
    return lambda: seaweedfs(tmp_path / "store", ports)


async def test_a_backup_outlasts_a_restart_of_the_store(tmp_path, store, monkeypatch):
    backup = BackupPolicy("s3://swarms/app", secret=SECRET, interval=0.1)
    with ExitStack() as running:
        await trio.to_thread.run_sync(running.enter_context, store())
        async with node(tmp_path, "first", backup) as cluster:
            await cluster.configs.create("before", b"x")
            await backed_up(cluster)
            await trio.to_thread.run_sync(running.close)
            await cluster.configs.create("during", b"x")
            await trio.to_thread.run_sync(running.enter_context, store())
            await backed_up(cluster)
        assert (await summarize(backup, None, None, verify=True)).is_closed
        async with node(tmp_path, "second", backup) as cluster:
            assert await names(cluster) == ["before", "during"]
        monkeypatch.setenv("AWS_PROFILE", "wrong")
        with pytest.raises(SwarmError, match="SignatureDoesNotMatch"):
            await summarize(backup, None, None, verify=False)
