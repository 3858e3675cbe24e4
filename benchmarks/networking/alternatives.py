"""Virtual IPs by IPVS and encryption by IPsec, beside nftables and WireGuard.

Two network namespaces joined by a veth pair are the hosts. The value is the time of a small request
and its response on an open connection; ``connect_us`` is that of a new connection, and ``mib_us``
that of 1 MiB. Each is the minimum of many measurements, since other programs disturb them.

Needs root, the extra ``overlay``, the programs ``nft``, ``ip`` and ``ipvsadm``, and a kernel with
IPVS, WireGuard and ESP. Under ``qemu-system-x86_64 -accel tcg -cpu max -icount shift=0,sleep=off``,
the clock counts instructions instead of nanoseconds, so other programs have no effect.
"""

from __future__ import annotations

import os
import socket
import subprocess
import time
from base64 import b64encode
from collections.abc import Iterator, Sequence

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

import harness
from harness import Row, row
from networking.overlay import BALANCERS, HOSTS, PORT, TASKS, hosts, round_trips, rules, vip
from pyswarm._core.network.overlay import (
    INNER_PORT,
    LoadBalancingRule,
    Neighbour,
    OwnAddress,
    Peer,
    Rule,
    Segment,
    Tunnels,
    inner_address,
    mac_of,
)
from pyswarm._io.dataplane.overlay import namespaces

CHUNK = bytes(2**16)
IPSEC = {
    "IPsec, AES-GCM": ("rfc4106(gcm(aes))", 20),
    "IPsec, ChaCha20": ("rfc7539esp(chacha20,poly1305)", 36),
}
"""The cipher, and the bytes of its key with the salt."""


def run(*commands: str, script: str = "") -> None:
    """Run commands in the calling thread's namespace."""
    for one in commands:
        subprocess.run(one.split(), input=script, text=True, check=True)


def connects(client: int, server: int, host: str, count: int = 50) -> float:
    """Return the minimum time to open a connection, in microseconds."""
    times = []
    with namespaces.inside(server):
        listener = socket.create_server(("", PORT + 1), backlog=count)
    with listener, namespaces.inside(client):
        for _ in range(10):
            began = time.perf_counter()
            for _ in range(count):
                with socket.create_connection((host, PORT + 1), 5):
                    listener.accept()[0].close()
            times.append(time.perf_counter() - began)
    return min(times) / count * 1e6


def bulk(client: int, server: int, host: str, chunks: int = 32) -> float:
    """Return the minimum time to transfer 1 MiB, in microseconds."""
    with namespaces.inside(server):
        listener = socket.create_server(("", PORT + 1))
    with namespaces.inside(client):
        near = socket.create_connection((host, PORT + 1), 5)
    far, _ = listener.accept()
    near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * len(CHUNK))  # nobody reads meanwhile
    times = []
    with listener, near, far:
        for _ in range(20):
            began = time.perf_counter()
            for _ in range(chunks):
                near.sendall(CHUNK)
                far.recv(len(CHUNK), socket.MSG_WAITALL)
            times.append(time.perf_counter() - began)
    return min(times) / (chunks * len(CHUNK)) * 2**20 * 1e6


def measure_path(way: str, ends: tuple[int, int, str]) -> Row:
    request = round_trips(*ends, clock=time.perf_counter)
    return row(way, request, "us", connect_us=connects(*ends), mib_us=bulk(*ends))


def virtual_ips(services: int) -> Iterator[Row]:
    """Measure one virtual IP among many, with an nftables map and with IPVS."""
    with hosts(rules(0, services), rules(1, 0)) as (tasks, *_):
        client, server = (tasks[one] for one in TASKS)
        last = vip(services - 1)
        yield measure_path("without a virtual IP", (client, server, TASKS[1]))
        yield measure_path("nftables", (client, server, last))
    plain = [one for one in rules(0, services) if not isinstance(one, LoadBalancingRule)]
    with hosts(plain, rules(1, 0)) as (tasks, [(thread, _), _], _):
        client, server = (tasks[one] for one in TASKS)
        thread.submit(run, "ipvsadm --clear").result()  # makes the kernel load the module
        thread.submit(namespaces.set_sysctls, {"ipv4/vs/conntrack": "1"}).result()
        masquerade = "add rule inet pyswarm leaving ip saddr 10.0.0.0/16 masquerade"
        chains = "delete chain inet pyswarm own\ndelete chain inet pyswarm passing\n"
        thread.submit(run, "nft -f -", script=chains + masquerade).result()
        lines = []
        for number in range(services):
            at = f"{vip(number)}:{PORT + 1}"
            lines += [f"-A -t {at} -s rr", f"-a -t {at} -r {TASKS[1]}:{PORT + 1} -m"]
        thread.submit(run, "ipvsadm -R", script="\n".join(lines) + "\n").result()
        yield measure_path("IPVS", (client, server, last))


def tunnelled(own: int, keys: Sequence[str]) -> list[Rule]:
    """The rules of a host whose network is encrypted by WireGuard."""
    other, secret = 1 - own, bytes(32)
    inner = [inner_address(one) for one in HOSTS]
    return [
        Tunnels("net", inner[own], HOSTS[own], 4790, secret),
        Peer("net", keys[other], inner[other], HOSTS[other], 4790),
        Segment("net", 4097, inner[own], INNER_PORT, is_encrypted=True),
        OwnAddress("net", f"{BALANCERS[own]}/16", mac_of(BALANCERS[own])),
        Neighbour("net", mac_of(TASKS[other]), (TASKS[other],), inner[other], INNER_PORT),
    ]


def encryption() -> Iterator[Row]:
    """Measure a network between two hosts, with and without encryption."""
    private = [X25519PrivateKey.generate() for _ in HOSTS]
    public = [b64encode(one.public_key().public_bytes_raw()).decode() for one in private]
    keys = tuple([b64encode(one.private_bytes_raw()).decode() for one in private])
    with hosts(*[tunnelled(own, public) for own in (0, 1)], keys=keys) as (tasks, *_):
        yield measure_path("WireGuard", (tasks[TASKS[0]], tasks[TASKS[1]], TASKS[1]))
    clear = [[with_room(one) for one in rules(own, 0)] for own in (0, 1)]
    with hosts(*clear) as (tasks, _, places):
        ends = tasks[TASKS[0]], tasks[TASKS[1]], TASKS[1]
        yield measure_path("in clear", ends)
        for way, (cipher, size) in IPSEC.items():
            key = "0x" + os.urandom(size).hex()
            for own, place in enumerate(places):
                with namespaces.inside(place):
                    run("ip xfrm state flush", "ip xfrm policy flush")
                    for here, there in (HOSTS, HOSTS[::-1]):
                        ways = f"src {here} dst {there}"
                        towards = "out" if here == HOSTS[own] else "in"
                        policy = f"{ways} proto udp dport 4789 dir {towards}"
                        run(
                            f"ip xfrm state add {ways} proto esp spi 1 mode transport"
                            f" aead {cipher} {key} 128",
                            f"ip xfrm policy add {policy} tmpl {ways} proto esp mode transport",
                        )
            yield measure_path(way, ends)


def with_room(rule: Rule) -> Rule:
    """The rule with room for the header of IPsec."""
    if not isinstance(rule, Segment):
        return rule
    return Segment(rule.network_id, rule.vxlan_id, rule.host, rule.port, mtu=1400)


def measure(services: int = 1000) -> Iterator[Row]:
    yield from virtual_ips(services)
    yield from encryption()


if __name__ == "__main__":
    harness.main(measure)
