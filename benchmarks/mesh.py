"""The routing mesh beside a direct connection, and beside nginx as a TCP proxy.

One task, nginx with a page of a few bytes and a large file, is asked by ``wrk``: directly, through
nginx as a proxy, through the mesh of the task's own node, and through that of another node. That
one has two hops with TLS between them, so two nginx which do the same stand beside it. All take
turns in one run, on loopback, and the ratios count. A second task, ``iperf3``, takes one stream by
the same ways.

With ``--changes``, ``wrk`` asks three replicas on two nodes, with a new connection for each
request, while they are updated in both orders and while a node is drained. No request may fail.

    python benchmarks/mesh.py [--seconds 3] [--rounds 3] [--connections 32] [--changes] [--json]

Needs ``wrk``, ``iperf3``, ``nginx-light`` and ``libnginx-mod-stream`` (Debian's names).
"""

from __future__ import annotations

import argparse
import json
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from pyswarm import Cluster, TlsNetwork
from pyswarm.ca import RootCA
from pyswarm.executors import CallableExecutor, Image, ProcessExecutor
from pyswarm.model import Identity, Role
from pyswarm.runtime.tls import Credentials

LOCAL, HERE, THERE = "127.0.0.1", "127.0.2.1", "127.0.2.2"
BULK_BYTES = 64 * 1024 * 1024
CHANGE_S = 120  # the longest that the load lasts for one change

COMMON = """
daemon off; worker_processes 1; pid {folder}/{name}.pid; error_log {folder}/{name}.log;
events {{ worker_connections 4096; }}
"""
WEB = """
http {{
  access_log off; sendfile on; keepalive_requests 1000000000;
  server {{
    listen {port}; location / {{ return 200 "hello"; }} location /bulk {{ root {folder}; }}
  }}
}}
"""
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


class OnHost(ProcessExecutor):
    """Its tasks share the host's network, also where the kernel could carry one."""

    joins_networks = False


def free_port() -> int:
    """A port that nobody has."""
    with socket.socket() as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


def configure(folder: Path, name: str, text: str, **values: object) -> Path:
    """A configuration of nginx."""
    path = folder / f"{name}.conf"
    path.write_text(text.format(folder=folder, name=name, **values))
    return path


@contextmanager
def proxied(folder: Path, target: int, name: str = "proxy", text: str = PROXY) -> Iterator[int]:
    """nginx as a TCP proxy before the task; its port."""
    port = free_port()
    path = configure(folder, name, MODULE + COMMON + text, port=port, target=target)
    process = subprocess.Popen(["nginx", "-c", str(path)])
    try:
        yield port
    finally:
        process.terminate()
        process.wait()


def ask(url: str, seconds: float, connections: int) -> tuple[float, float, float]:
    """Requests a second, the 99th percentile in ms, and bytes a second."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds:g}s", "--latency", url]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if "Socket errors" in said or "Non-2xx" in said:
        raise SystemExit(f"{url}: {said}")
    rate = float(re.search(r"Requests/sec:\s+([\d.]+)", said)[1])  # type: ignore[index]
    units = {"us": 1e-3, "ms": 1.0, "s": 1e3}
    late, unit = re.search(r"99%\s+([\d.]+)(us|ms|s)", said).groups()  # type: ignore[union-attr]
    size, scale = re.search(r"Transfer/sec:\s+([\d.]+)([KMG]?)B", said).groups()  # type: ignore[union-attr]
    return rate, float(late) * units[unit], float(size) * 1024.0 ** " KMG".index(scale or " ")


def send(place: str, seconds: float) -> float:
    """Bytes a second of one stream, as iperf3's server received them."""
    host, _, port = place.partition(":")
    command = ["iperf3", "--json", "-c", host, "-p", port, "-t", f"{seconds:g}"]
    said = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    if "error" in said:
        raise SystemExit(f"{place}: {said['error']}")
    return float(said["end"]["sum_received"]["bits_per_second"]) / 8


async def publish(cluster: Cluster, folder: Path, name: str, stack: ExitStack) -> dict[str, str]:
    """Run the image ``name`` with proxies before it; its address by each way."""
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


async def measure(folder: Path, given: argparse.Namespace) -> list[dict[str, Any]]:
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
        other = subprocess.Popen(  # noqa: ASYNC220 - it takes a moment, once
            [sys.executable, __file__, "--join", cluster.addr, token]
        )
        try:
            with ExitStack() as stack:
                web, sink = [await publish(cluster, folder, name, stack) for name in scripts]
                return await trio.to_thread.run_sync(rounds, web, sink, given)
        finally:
            other.terminate()
            other.wait()


async def answering(host: str, port: int) -> None:
    """Until somebody listens there."""
    while True:
        with suppress(OSError):
            await (await trio.open_tcp_stream(host, port)).aclose()
            return
        await trio.sleep(0.1)


async def join(addr: str, token: str) -> None:
    """The other node, a process of its own."""
    options = {"network": TlsNetwork(), "listen_addr": f"{THERE}:0"}
    async with Cluster.join([addr], token, executor=CallableExecutor({}), **options):
        await trio.sleep_forever()


async def changes(folder: Path, connections: int) -> list[dict[str, Any]]:
    """A row for each change of a service under load."""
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
                async with loaded(THERE, port, connections, f"update, {order}") as row:
                    await web.update(env_add={"V": order}, update={"order": order, "monitor": 0.5})
                    await web.wait_converged()
                rows.append(row)
            async with loaded(THERE, port, connections, "drain of the asked node") as row:
                await (await cluster.nodes.get(other.node_id)).drain()
                await web.wait_converged()
                assert [one.node_id for one in await web.running()] == [cluster.node_id] * 3
            rows.append(row)
    return rows


@asynccontextmanager
async def loaded(
    host: str, port: int, connections: int, what: str
) -> AsyncIterator[dict[str, Any]]:
    """``wrk`` asks during the block, and a second before and after; then the row is filled."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{CHANGE_S}s", "--timeout", "10s", "--latency"]
    command += ["-H", "Connection: close", f"http://{host}:{port}/"]
    row: dict[str, Any] = {"change": what}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as wrk:  # noqa: ASYNC220
        try:
            with trio.fail_after(CHANGE_S):
                await trio.sleep(1)
                yield row
                await trio.sleep(1)
        finally:
            wrk.send_signal(signal.SIGINT)  # it then reports
        said, _ = await trio.to_thread.run_sync(wrk.communicate)
    errors = " ".join(re.findall(r"(?:Socket errors|responses):(.*)", said))
    row["requests"] = int(re.search(r"(\d+) requests in", said)[1])  # type: ignore[index]
    row["failed"] = sum(map(int, re.findall(r"\d+", errors)))


def rounds(
    ways: dict[str, str], sink: dict[str, str], given: argparse.Namespace
) -> list[dict[str, Any]]:
    """Each way in turn, several times; medians."""
    small: dict[str, list[tuple[float, float, float]]] = {way: [] for way in ways}
    bulk: dict[str, list[tuple[float, float, float]]] = {way: [] for way in ways}
    sent: dict[str, list[float]] = {way: [] for way in ways}
    for _ in range(given.rounds):
        for way, host in ways.items():
            small[way].append(ask(f"http://{host}/", given.seconds, given.connections))
            bulk[way].append(ask(f"http://{host}/bulk", given.seconds, 2))
            sent[way].append(send(sink[way], given.seconds))
    rows = []
    for way in ways:
        rate = statistics.median(one[0] for one in small[way])
        late = statistics.median(one[1] for one in small[way])
        size = statistics.median(one[2] for one in bulk[way])
        rows.append({"way": way, "requests/s": rate, "p99 ms": late, "MiB/s": size / 2**20})
        rows[-1]["iperf3 MiB/s"] = statistics.median(sent[way]) / 2**20
    return rows


def main() -> None:
    """Measure, and print the rows."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--connections", type=int, default=32)
    parser.add_argument("--changes", action="store_true", help="count requests that fail in them")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--join", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.join:
        trio.run(join, *given.join)
        return
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        if given.changes:
            rows = trio.run(changes, folder, given.connections)
        else:
            rows = trio.run(measure, folder, given)
    if given.json:
        json.dump(rows, sys.stdout, indent=1)
    elif given.changes:
        for row in rows:
            print(f"{row['change']:26}{row['requests']:8} requests, {row['failed']} failed")
    else:
        show(rows)
    if any(row.get("failed") for row in rows):
        raise SystemExit(1)


def show(rows: list[dict[str, Any]]) -> None:
    """Print each way beside nginx."""
    beside = rows[1]
    print(
        f"{'':18}{'requests/s':>12}{'x nginx':>9}{'p99 ms':>9}{'MiB/s':>9}{'x nginx':>9}"
        f"{'iperf3':>9}{'x nginx':>9}"
    )
    for row in rows:
        rate, bulk, sent = row["requests/s"], row["MiB/s"], row["iperf3 MiB/s"]
        print(
            f"{row['way']:18}{rate:12.0f}{rate / beside['requests/s']:9.2f}{row['p99 ms']:9.2f}"
            f"{bulk:9.0f}{bulk / beside['MiB/s']:9.2f}"
            f"{sent:9.0f}{sent / beside['iperf3 MiB/s']:9.2f}"
        )


if __name__ == "__main__":
    main()
