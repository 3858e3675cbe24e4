"""Published ports, beside a direct connection and nginx as a TCP proxy.

One task runs nginx with a small page and a large file. ``wrk`` requests them directly, through
nginx as a proxy, through the routing mesh of the task's node, and through that of another node. The
last path has two hops with TLS between them, so it is compared with two nginx that do the same. A
second task receives one ``iperf3`` stream over the same paths. All paths take turns, on loopback.

With ``--changes``, ``wrk`` opens a new connection for each request to three replicas on two nodes,
while they are updated in both orders and while a node is drained. The benchmark fails if a request
does.

Needs Debian's ``wrk``, ``iperf3``, ``nginx-light`` and ``libnginx-mod-stream``.
"""

from __future__ import annotations

import json
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from statistics import median
from typing import Any

import trio

import harness
from harness import Row, row
from harness.processes import Child
from harness.traffic import (
    BULK_BYTES,
    COMMON,
    HERE,
    LOCAL,
    THERE,
    WEB,
    OnHost,
    answering,
    ask,
    configure,
    free_port,
    join,
)
from pyswarm import Cluster, TlsNetwork
from pyswarm._runtime.tls import Credentials
from pyswarm.ca import RootCA
from pyswarm.executors import Image
from pyswarm.model import Identity, Role

CHANGE_S = 120  # the longest that the load lasts for one change

PROXY = """
stream {{ server {{ listen {port}; proxy_pass 127.0.0.1:{target}; tcp_nodelay on; }} }}
"""
TO_TLS = """
stream {{ server {{
  listen {port}; proxy_pass 127.0.0.1:{target}; proxy_ssl on; tcp_nodelay on;
}} }}
"""
FROM_TLS = """
stream {{ server {{
  listen {port} ssl; ssl_certificate {folder}/cert.pem; ssl_certificate_key {folder}/key.pem;
  proxy_pass 127.0.0.1:{target}; tcp_nodelay on;
}} }}
"""
MODULE = "load_module /usr/lib/nginx/modules/ngx_stream_module.so;"
WAYS = ("direct", "nginx", "mesh, own node", "two nginx, TLS", "mesh, other node")


@contextmanager
def proxied(folder: Path, target: int, name: str = "proxy", text: str = PROXY) -> Iterator[int]:
    """Start nginx as a TCP proxy in front of the task, and return its port."""
    port = free_port()
    path = configure(folder, name, MODULE + COMMON + text, port=port, target=target)
    process = subprocess.Popen(["nginx", "-c", str(path)])
    try:
        yield port
    finally:
        process.terminate()
        process.wait()


def send(place: str, seconds: float) -> float:
    """Return the bytes per second of one stream, as received by iperf3's server."""
    host, _, port = place.partition(":")
    command = ["iperf3", "--json", "-c", host, "-p", port, "-t", f"{seconds:g}"]
    said = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    if "error" in said:
        raise SystemExit(f"{place}: {said['error']}")
    return float(said["end"]["sum_received"]["bits_per_second"]) / 8


async def publish(cluster: Cluster, folder: Path, name: str, stack: ExitStack) -> dict[str, str]:
    """Run the image ``name`` behind the proxies, and return its address for each path."""
    port = free_port()
    service = await cluster.services.create(
        name, image=name, ports=[f"{port}:80"], constraints=["node.role==manager"]
    )
    await service.wait_converged()
    told = folder / f"{name}.port"
    while not (told.exists() and told.read_text()):  # noqa: ASYNC110 - another process writes it
        await trio.sleep(0.1)
    target = int(told.read_text())
    proxy = stack.enter_context(proxied(folder, target, f"{name}_proxy"))
    last = stack.enter_context(proxied(folder, target, f"{name}_from_tls", FROM_TLS))
    first = stack.enter_context(proxied(folder, last, f"{name}_to_tls", TO_TLS))
    places = ((LOCAL, target), (LOCAL, proxy), (HERE, port), (LOCAL, first), (THERE, port))
    for place in ((LOCAL, last), *places):
        await answering(*place)
    return {way: f"{host}:{port}" for way, (host, port) in zip(WAYS, places, strict=True)}


async def throughput(folder: Path, count: int, seconds: float, connections: int) -> list[Row]:
    """All rows."""
    (folder / "bulk").write_bytes(bytes(BULK_BYTES))
    root, who = RootCA.create(time.time()), Identity("nginx", Role.WORKER, "swarm")
    proof = Credentials.signed_by(root, who, time.time(), 3600.0)
    (folder / "cert.pem").write_bytes(proof.chain_pem)
    (folder / "key.pem").write_bytes(proof.key_pem)
    template = configure(folder, "web", COMMON + WEB, port="PORT")
    scripts = {
        "web": f'sed "s/PORT/$P/" {template} > task.conf; exec nginx -c {folder}/task.conf',
        "sink": "while :; do iperf3 --server --one-off --port $P; done",
    }
    start = f"cd {folder}; P=$PYSWARM_PORT_80_TCP; echo $P > $0.port; "
    executor = OnHost(
        images={
            name: Image(entrypoint=("sh", "-c", start + one, name)) for name, one in scripts.items()
        }
    )
    async with Cluster.init(
        network=TlsNetwork(), listen_addr=f"{HERE}:0", executor=executor, own_thread=True
    ) as cluster:
        token = await cluster.join_token("worker")
        with Child(join, cluster.addr, token), ExitStack() as stack:
            web, sink = [await publish(cluster, folder, name, stack) for name in scripts]
            return await trio.to_thread.run_sync(take_turns, web, sink, count, seconds, connections)


async def during_changes(folder: Path, connections: int) -> list[Row]:
    """Change a service under load, and return a row for each change."""
    template = configure(folder, "PORT", COMMON + WEB, port="PORT")
    script = f"P=$PYSWARM_PORT_80_TCP; sed s/PORT/$P/g {template} > {folder}/$P.conf; "
    image = Image(entrypoint=("sh", "-c", f"{script}exec nginx -c {folder}/$P.conf"))

    def options(host: str) -> dict[str, Any]:
        executor = OnHost(images={"web": image})
        return {"network": TlsNetwork(), "listen_addr": f"{host}:0", "executor": executor}

    port, rows = free_port(), []
    async with Cluster.init(**options(HERE)) as cluster:
        token = await cluster.join_token("worker")
        async with Cluster.join([cluster.addr], token, **options(THERE)) as other:
            web = await cluster.services.create(
                "web", image="web", replicas=3, ports=[f"{port}:80"]
            )
            await web.wait_converged()
            await answering(THERE, port)
            for order in ("start-first", "stop-first"):
                async with loaded(THERE, port, connections, f"update, {order}") as found:
                    await web.update(env_add={"V": order}, update={"order": order, "monitor": 0.5})
                    await web.wait_converged()
                rows.append(found)
            async with loaded(THERE, port, connections, "drain of the asked node") as found:
                await (await cluster.nodes.get(other.node_id)).drain()
                await web.wait_converged()
                assert [one.node_id for one in await web.running()] == [cluster.node_id] * 3
            rows.append(found)
    return rows


@asynccontextmanager
async def loaded(
    host: str, port: int, connections: int, what: str
) -> AsyncIterator[dict[str, Any]]:
    """Run ``wrk`` from a second before the block until a second after it, then fill in the row."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{CHANGE_S}s", "--timeout", "10s", "--latency"]
    command += ["-H", "Connection: close", f"http://{host}:{port}/"]
    found = row(what, 0, "failed")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as wrk:  # noqa: ASYNC220
        try:
            with trio.fail_after(CHANGE_S):
                await trio.sleep(1)
                yield found
                await trio.sleep(1)
        finally:
            wrk.send_signal(signal.SIGINT)  # makes wrk print its report
        said, _ = await trio.to_thread.run_sync(wrk.communicate)
    errors = " ".join(re.findall(r"(?:Socket errors|responses):(.*)", said))
    found["requests"] = int(re.search(r"(\d+) requests in", said)[1])  # type: ignore[index]
    found["value"] = sum(map(int, re.findall(r"\d+", errors)))


def take_turns(
    ways: dict[str, str], sink: dict[str, str], count: int, seconds: float, connections: int
) -> list[Row]:
    """Measure the paths in turn several times, and return the medians."""
    small: dict[str, list[tuple[float, float, float]]] = {way: [] for way in ways}
    bulk: dict[str, list[tuple[float, float, float]]] = {way: [] for way in ways}
    sent: dict[str, list[float]] = {way: [] for way in ways}
    for _ in range(count):
        for way, host in ways.items():
            small[way].append(ask(f"http://{host}/", seconds, connections))
            bulk[way].append(ask(f"http://{host}/bulk", seconds, 2))
            sent[way].append(send(sink[way], seconds))
    columns = {
        ("small requests", "1/s"): {way: [one[0] for one in small[way]] for way in ways},
        ("small requests, p99", "ms"): {way: [one[1] for one in small[way]] for way in ways},
        ("a large file", "MiB/s"): {way: [one[2] / 2**20 for one in bulk[way]] for way in ways},
        ("iperf3", "MiB/s"): {way: [one / 2**20 for one in sent[way]] for way in ways},
    }
    return [
        row(way, median(some), unit, workload, times_nginx=median(some) / median(values["nginx"]))
        for (workload, unit), values in columns.items()
        for way, some in values.items()
    ]


def measure(
    seconds: float = 3.0, rounds: int = 3, connections: int = 32, changes: bool = False
) -> Iterator[Row]:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        if not changes:
            yield from trio.run(throughput, folder, rounds, seconds, connections)
            return
        rows = trio.run(during_changes, folder, connections)
    yield from rows
    if any(one["value"] for one in rows):
        raise SystemExit("Some requests failed.")


if __name__ == "__main__":
    harness.main(measure)
