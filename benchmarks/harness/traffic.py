"""nginx, wrk and nodes on loopback, for the benchmarks of network traffic."""

from __future__ import annotations

import re
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import trio

from harness.processes import answer
from pyswarm import CallableExecutor, Cluster, ProcessExecutor, TlsNetwork

LOCAL, HERE, THERE = "127.0.0.1", "127.0.2.1", "127.0.2.2"


BULK_BYTES = 64 * 1024 * 1024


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


class OnHost(ProcessExecutor):
    """An executor whose tasks share the host's network, even where overlay networking is
    available."""

    joins_networks = False


def free_port() -> int:
    """Return an unused port."""
    with socket.socket() as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


def configure(folder: Path, name: str, text: str, **values: object) -> Path:
    """A configuration of nginx."""
    path = folder / f"{name}.conf"
    path.write_text(text.format(folder=folder, name=name, **values))
    return path


def ask(url: str, seconds: float, connections: int) -> tuple[float, float, float]:
    """Return requests per second, the 99th percentile in ms, and bytes per second."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds:g}s", "--latency", url]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if "Socket errors" in said or "Non-2xx" in said:
        raise SystemExit(f"{url}: {said}")
    rate = float(re.search(r"Requests/sec:\s+([\d.]+)", said)[1])  # type: ignore[index]
    units = {"us": 1e-3, "ms": 1.0, "s": 1e3}
    late, unit = re.search(r"99%\s+([\d.]+)(us|ms|s)", said).groups()  # type: ignore[union-attr]
    size, scale = re.search(r"Transfer/sec:\s+([\d.]+)([KMG]?)B", said).groups()  # type: ignore[union-attr]
    return rate, float(late) * units[unit], float(size) * 1024.0 ** " KMG".index(scale or " ")


async def answering(host: str, port: int) -> None:
    """Wait until the address accepts connections."""
    with trio.move_on_after(30):
        while True:
            with suppress(OSError):
                await (await trio.open_tcp_stream(host, port)).aclose()
                return
            await trio.sleep(0.1)
    raise SystemExit(f"Nothing listens on {host}:{port}. Install the programs that --help lists.")


async def join(addr: str, token: str) -> None:
    """Run the second node. This runs in a separate process."""
    options = {"network": TlsNetwork(), "listen_addr": f"{THERE}:0"}
    async with Cluster.join([addr], token, executor=CallableExecutor({}), **options):
        answer("joined")
        await trio.sleep_forever()
