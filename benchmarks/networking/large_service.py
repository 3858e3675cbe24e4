"""CPU time of a worker's rules for one replaced task, in a small service and in a large one.

A replacement is four updates: the new task appears and takes traffic, and the old one stops taking
traffic and is removed. The time covers the worker's view, names and overlay rules. It leaves out
the kernel, whose map of a virtual IP's tasks is still replaced as a whole.
"""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address
from time import process_time

import harness
from harness import Row, row
from harness.releases import LAST_RELEASE, Figures, beside
from pyswarm._core.network import Names, NetworksView, difference, overlay_rules
from pyswarm.model import IPAMConfig, Network, NetworkSpec
from pyswarm.model.objects import VXLAN_OPTION
from pyswarm.model.session import NetworkMember, NetworkNews, NetworkService

REPLACEMENTS = 300


def task(number: int, *, takes_traffic: bool = True) -> NetworkMember:
    id, address = f"{number * 7919 % 100_003:06}", str(ip_address("10.0.1.0") + number)
    node = f"node-{number % 50}"
    return NetworkMember(id, node, "192.0.2.1", (address,), id, "web", (), takes_traffic)


def replacement_ms(replicas: int) -> float:
    subnet, state = (IPAMConfig("10.0.0.0/16"),), {VXLAN_OPTION: "4097"}
    network = Network("net", NetworkSpec("net"), ipam=subnet, driver_state=state)
    web, members = NetworkService("web", "web", "10.0.0.2"), tuple(map(task, range(replicas)))
    view = NetworksView()
    view.learn([NetworkNews("net", network, services=(web,), members=members)], full=True)
    names, rules = Names(view), overlay_rules(view, "node-0")
    updates = []
    for old in range(REPLACEMENTS):
        new = old + replicas
        changes = task(new, takes_traffic=False), task(new), task(old, takes_traffic=False)
        updates += [NetworkNews("net", members=(member,)) for member in changes]
        updates.append(NetworkNews("net", removed_members=(task(old).id,)))
    began = process_time()
    for update in updates:
        touched = view.learn([update])
        names.update(touched)
        wanted = overlay_rules(view, "node-0", touched)
        difference(rules, wanted)
        rules.update(wanted)
    return 1000 * (process_time() - began) / REPLACEMENTS


def costs(small: int, large: int) -> Figures:
    usual, most = replacement_ms(small), replacement_ms(large)
    return {f"{small} replicas": usual, f"{large} replicas": most, "growth": most / usual}


def measure(small: int = 30, large: int = 3000, against: str = LAST_RELEASE) -> Iterator[Row]:
    here, there = beside(against, costs, small, large, rounds=3)
    for what, value in here.items():
        unit = "x" if what == "growth" else "ms"
        yield row(what, value, unit, "one replaced task", other=there[what])


if __name__ == "__main__":
    harness.main(measure)
