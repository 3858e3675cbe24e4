"""Traffic of encrypted networks between two hosts is unreadable, whichever key is in use."""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from pyswarm._core.network import NetworksView, difference, overlay_rules
from pyswarm._core.network.overlay import mac_of
from pyswarm._io.dataplane.overlay import missing, namespaces
from pyswarm._io.dataplane.overlay.keys import key_pair, lacks_wireguard
from pyswarm.model import IPAMConfig, Network, NetworkSpec
from pyswarm.model.objects import VXLAN_OPTION
from pyswarm.model.session import NetworkMember, NetworkNews
from support.hosts import NEEDS_HOSTS, hosts
from support.server import soon

if missing():
    pytest.skip(missing(), allow_module_level=True)
from pyswarm._io.dataplane.overlay.fabric import Fabric, TaskInterface

pytestmark = [pytest.mark.long, NEEDS_HOSTS]

TEXT, PROBE = b"nobody else may read this", b"probe"
NUMBERS = {"plain": 1, "secret": 2}


class Node:
    """The networks of one host, with a packet capture."""

    def __init__(self, number: int, host: str, stack: ExitStack) -> None:
        self.number, self.id, self.host = number, f"n{number}", f"10.99.0.{number}"
        self.view, self.rules = NetworksView(), {}
        self._stack = stack
        self._thread = stack.enter_context(ThreadPoolExecutor(1))
        with open(f"/run/netns/{host}") as place:
            self._do(namespaces.enter, place.fileno())
        kind = socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)
        self._wire = stack.enter_context(self._do(socket.socket, *kind))
        self._wire.setblocking(False)
        self._fabric = self._do(Fabric, key_pair(self)[0])
        stack.callback(self._do, self._fabric.close)

    def _do(self, function: Callable[..., Any], *args: Any) -> Any:
        return self._thread.submit(function, *args).result()

    def learn(self, update: NetworkNews) -> None:
        wanted = overlay_rules(self.view, self.id, self.view.learn([update]))
        self._do(self._fabric.apply, *difference(self.rules, wanted))
        self.rules.update(wanted)

    def task(self, network: str) -> socket.socket:
        """Attach a task to ``network`` on this host, and return its socket."""
        return self._stack.enter_context(self._do(self._plug, network))

    def _plug(self, network: str) -> socket.socket:
        address, task = f"10.0.{NUMBERS[network]}.{self.number}1", namespaces.new()
        plug = TaskInterface(
            self._fabric.bridge_of(network), "eth0", mac_of(address), (f"{address}/24",)
        )
        self._fabric.plug(task, [plug])
        with namespaces.inside(task):
            found = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        os.close(task)
        found.bind((address, 9))
        found.settimeout(10)
        return found

    def heard(self) -> Iterator[bytes]:
        """Yield the packets captured since the last call."""
        with suppress(BlockingIOError):
            while True:
                yield self._wire.recv(65536)


def everything(id: str, nodes: list[Node]) -> NetworkNews:
    number = NUMBERS[id]
    members = []
    for one in nodes:
        for name, address, key in (
            (one.id, f"10.0.{number}.{one.number}", key_pair(one)[1]),
            (f"task{one.number}", f"10.0.{number}.{one.number}1", ""),
        ):
            member = NetworkMember(name, one.id, one.host, (address,), vxlan_port=4789, key=key)
            members.append(member)
    network = Network(
        id,
        NetworkSpec(id, driver_options={"encrypted": ""} if id == "secret" else {}),
        ipam=(IPAMConfig(f"10.0.{number}.0/24"),),
        driver_state={VXLAN_OPTION: str(4096 + number)},
    )
    return NetworkNews(id, network, members=tuple(members), secret=b"1" * 32)


def probe_arrives(sender: socket.socket, receiver: socket.socket) -> bool:
    sender.sendto(PROBE, receiver.getsockname())
    readable, _, _ = select.select([receiver], [], [], 0.1)
    return bool(readable)


def receive(receiver: socket.socket) -> bytes:
    while (data := receiver.recv(100)) == PROBE:
        pass
    return data


@pytest.mark.skipif(lacks_wireguard(), reason="this kernel has no WireGuard")
@pytest.mark.parametrize("network", NUMBERS)
def test_encrypted_network_traffic_is_not_readable_on_the_wire(network: str) -> None:
    with hosts() as names, ExitStack() as stack:
        nodes = [Node(number, name, stack) for number, name in enumerate(names, 1)]
        for node in nodes:
            node.learn(everything(network, nodes))
        sender, receiver = [node.task(network) for node in nodes]
        # The kernel lets a bridge's new port forward only a moment after the link is up.
        soon(lambda: probe_arrives(sender, receiver), pause=0)
        for node in nodes:  # the nodes learn the new key one at a time
            sender.sendto(TEXT, receiver.getsockname())
            assert receive(receiver) == TEXT
            node.learn(NetworkNews(network, secret=b"2" * 32))
        sender.sendto(TEXT, receiver.getsockname())
        assert receive(receiver) == TEXT
        packets = list(nodes[0].heard())
        assert packets
        assert any(TEXT in one for one in packets) is (network == "plain")
