"""Hosts around a router, with embedded nodes and a client outside.

Use it in a test with :func:`support.server.on_private_host`, whose own namespace becomes the router
and whose end stops everything. Host N has the address ``address(N)``, in a subnet of its own.
"""

import json
import subprocess
import sys
from pathlib import Path

from support.engines import IMAGE, NOWHERE, busybox
from support.server import OTHER, sh, soon

LARGE = 200_000

ROUTER = f"""
echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad
ethtool -K eth0 tx off gso off; ip netns exec lan ethtool -K eth0 tx off gso off
head -c {LARGE} /dev/zero | tr '\\0' x > /srv/large
nft 'table inet router {{
  chain arriving {{ type nat hook prerouting priority -100; }}
  chain leaving {{ type nat hook postrouting priority 100; }}
  chain passing {{ type filter hook forward priority 0; }}
  chain own {{ type filter hook output priority 0; }}
}}'
"""

NODE = """
import json, logging, sys, pyswarm
from pyswarm.blocking import Cluster
from pyswarm.executors import ContainerExecutor
logging.basicConfig(level="INFO", format="%(asctime)s %(message)s")
with eval(sys.argv[1]) as cluster:
    for line in sys.stdin:
        print(json.dumps(eval(line), default=str), flush=True)
"""

SERVER = f"""
mkdir -p /srv; cd $(busybox mktemp -d -p /srv); mkdir cgi-bin; echo hello > small
busybox head -c {LARGE} /dev/zero | busybox tr '\\0' x > large
cgi() {{ printf '#!/bin/sh\\necho; %s' "$2" > cgi-bin/$1; }}
cgi get.sh 'busybox timeout 5 busybox wget -qO- "http://$QUERY_STRING"'
cgi count.sh 'busybox head -c $CONTENT_LENGTH | busybox wc -c'
cgi client.sh 'echo $REMOTE_ADDR'
cgi cat.sh 'cat $QUERY_STRING'
busybox chmod +x cgi-bin/*
exec busybox httpd -f
"""
"""A web server for processes and containers, which also fetches pages on a client's behalf."""


def with_port(address, port):
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


class Node:
    """An application with an embedded node. Calling it evaluates an expression there."""

    def __init__(self, host, constructor):
        self.host, self.log = host, Path(f"/srv/{host}.log")
        boot = ["unshare", "-u", "sh", "-c", 'hostname $0; exec "$@"', host]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [
                    "nsenter",
                    f"--net=/run/netns/{host}",
                    *boot,
                    sys.executable,
                    "-c",
                    NODE,
                    constructor,
                ],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )

    def __call__(self, expression):
        print(expression, file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline()
        assert answer, self.log.read_text()
        return json.loads(answer)

    def stop(self):
        self.process.communicate()
        assert self.process.returncode == 0, self.log.read_text()

    def problems(self):
        return self("[f'{one.code}: {one.message}' for one in cluster.health().problems]")


class RoutedHosts:
    """The router. ``kind`` is ``processes``, ``containers``, or ``ipv6`` for processes on hosts
    that have only IPv6."""

    site = OTHER  # a web server outside the swarm

    def __init__(self, kind="processes"):
        self.has_containers, self.is_ipv6 = kind == "containers", kind == "ipv6"
        self.ip = "ip6" if self.is_ipv6 else "ip"
        self.prefix = 64 if self.is_ipv6 else 24
        sh(ROUTER)
        self.client = self.add("client", 99)

    def address(self, subnet, number=2):
        return f"fd00:{subnet}::{number}" if self.is_ipv6 else f"192.168.{subnet}.{number}"

    def add(self, name, subnet, *, mtu=1500, link="eth0", addresses=None):
        """Add a host, or another ``link`` to it, and return its address. Offloads are off, because
        a veth pair would otherwise pass packets that exceed its MTU."""
        gateway, address = addresses or (self.address(subnet, 1), self.address(subnet))
        sh(f"""[ -e /run/netns/{name} ] || ip netns add {name}
            ip netns exec {name} sh -c 'echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad'
            ip link add to{subnet} mtu {mtu} type veth peer {link} mtu {mtu} netns {name}
            ip address add {gateway}/{self.prefix} dev to{subnet}; ip link set to{subnet} up
            ip -n {name} address add {address}/{self.prefix} dev {link}
            ip -n {name} link set lo up; ip -n {name} link set {link} up
            [ {link} != eth0 ] || ip -n {name} route add default via {gateway}
            ethtool -K to{subnet} tx off gso off
            ip netns exec {name} ethtool -K {link} tx off gso off""")
        return address

    def rule(self, text):
        sh(f"nft add rule inet router '{text}'")

    def open_firewall(self):
        sh("nft flush chain inet router passing")

    def drop_icmp(self):
        self.rule("own icmp type destination-unreachable drop")
        self.rule("own icmpv6 type packet-too-big drop")

    def behind_nat(self, private, number):
        """Make a host reachable only at a public address, and return that."""
        public = f"2001:db8::{number}" if self.is_ipv6 else f"198.51.100.{number}"
        self.rule(f"arriving {self.ip} daddr {public} dnat to {private}")
        self.rule(f"leaving {self.ip} saddr {private} snat to {public}")
        self.rule(f"passing {self.ip} daddr {private} ct state new ct status & dnat == 0 drop")
        return public

    def start(self, host, constructor, *arguments, **options):
        options = {"state_dir": f"/srv/{host}", "name": host, **options}
        executor = f"ContainerExecutor({self._engine(host)!r})" if self.has_containers else None
        node = Node(host, f"Cluster.{constructor}(*{arguments}, executor={executor}, **{options})")
        node("cluster.wait_ready()")
        return node

    def join(self, host, manager, role="worker", **options):
        addr, token = manager(f"cluster.addr, cluster.join_token({role!r})")
        return self.start(host, "join", addr, token, **(options or {"listen_addr": "0.0.0.0"}))

    def _engine(self, host):
        """Start a dockerd with its default firewall, and return its address."""
        root = Path(f"/srv/{host}-docker")
        address = f"unix://{root}/socket"
        if not root.exists():
            root.mkdir()
            (root / "image").write_bytes(busybox())
            sh(f"""ip netns exec {host} sh -c 'echo 0 > /proc/sys/net/ipv4/ip_forward'
                HTTP_PROXY={NOWHERE} HTTPS_PROXY={NOWHERE} nsenter --net=/run/netns/{host} dockerd \
                -H {address} --data-root {root}/data --exec-root {root}/run -p {root}/pid \
                > {root}/log 2>&1 &""")
            load = f"docker --config {root} -H {address} import {root}/image {IMAGE}"
            soon(lambda: sh(load, check=False), 200, pause=1)
        return address

    def serve(self, manager, name, host, **options):
        options = {"command": ["sh", "-c", SERVER], "stop_signal": "SIGKILL", **options}
        options["constraints"] = [f"node.hostname=={host}"]
        options |= {"image": IMAGE} if self.has_containers else {}
        create = f"cluster.services.create({name!r}, **{options})"
        manager(f"{create}.wait_converged(timeout=200, check=True)")

    def get(self, address, path, port=8080, *, options="", source="client"):
        """Return a page as the client outside gets it, or "" after a failure."""
        url = f"http://{with_port(address, port)}/{path}"
        fetch = f"timeout 12 busybox wget -Y off -qO- {options} '{url}'"
        return sh(f"ip netns exec {source} {fetch}", check=False)
