"""Debian's ``docker-registry`` on loopback, and images for it."""

from __future__ import annotations

import gzip
import hashlib
import json
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from pyswarm._io.registry.http import fetch
from pyswarm.errors import Unavailable
from support.swarms import free_ports, until

REGISTRY = shutil.which("docker-registry") or ""
NEEDS_REGISTRY = "Debian's docker-registry is not installed"

SINGLE = "application/vnd.docker.distribution.manifest.v2+json"

LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"

HTPASSWD = "me:$2b$04$rORKEEz730B64vkLHdjQmegnFz6hdUQZXX8Lj60OhDVp6rpsKkKIW"
"""The password is ``hunter2``."""


@asynccontextmanager
async def registry(directory: Path, auth: str = "") -> AsyncIterator[str]:
    """Run a registry, and yield its address."""
    port = free_ports(1)[0]
    config = directory / "config.yml"
    config.write_text(
        f"version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: "
        f"{directory / 'data'}}}}}\nhttp: {{addr: '127.0.0.1:{port}'}}\n{auth}"
    )
    process = subprocess.Popen(
        [REGISTRY, "serve", str(config)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    try:
        await until(lambda: answers(port))
        yield f"127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()


async def answers(port: int) -> bool:
    try:
        await fetch(f"http://127.0.0.1:{port}/v2/", may_be_plain=True)
    except Unavailable:
        return False
    return True


async def push(
    host: str,
    path: str,
    tag: str,
    content: str,
    headers: dict[str, str] | None = None,
    *,
    layer: bytes = b"",
) -> str:
    """Push an image whose config contains ``content``, and return its digest.

    To make the image runnable, pass its root file system as the tar archive ``layer``.
    """
    base, own = f"http://{host}/v2/{path}", headers or {}
    config: dict[str, Any] = {"architecture": "amd64", "os": "linux", "content": content}
    layers = []
    if layer:
        config["rootfs"] = {"type": "layers", "diff_ids": [_digest(layer)]}
        packed = gzip.compress(layer, 1, mtime=0)
        layers.append(await _put_blob(base, packed, own) | {"mediaType": LAYER})
    described = await _put_blob(base, json.dumps(config).encode(), own)
    described["mediaType"] = "application/vnd.docker.container.image.v1+json"
    manifest = {"schemaVersion": 2, "mediaType": SINGLE, "config": described, "layers": layers}
    return await put_manifest(base, tag, SINGLE, manifest, own)


async def _put_blob(base: str, blob: bytes, headers: dict[str, str]) -> dict[str, Any]:
    begun = await fetch(f"{base}/blobs/uploads/", method="POST", headers=headers, may_be_plain=True)
    assert begun.status == 202, begun
    place = begun.headers["location"]
    place += ("&" if "?" in place else "?") + f"digest={_digest(blob)}"
    kind = {"Content-Type": "application/octet-stream", **headers}
    done = await fetch(place, method="PUT", headers=kind, body=blob, may_be_plain=True)
    assert done.status == 201, done
    return {"size": len(blob), "digest": _digest(blob)}


def _digest(blob: bytes) -> str:
    return f"sha256:{hashlib.sha256(blob).hexdigest()}"


async def put_manifest(
    base: str, tag: str, kind: str, manifest: dict[str, Any], headers: dict[str, str]
) -> str:
    answer = await fetch(
        f"{base}/manifests/{tag}",
        method="PUT",
        headers={"Content-Type": kind, **headers},
        body=json.dumps(manifest).encode(),
        may_be_plain=True,
    )
    assert answer.status == 201, answer
    return answer.headers["docker-content-digest"]
