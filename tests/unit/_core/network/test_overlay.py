"""The kernel configuration that a node needs for the overlay networks of its tasks."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._core.network import DnsClient, Names, NetworksView, answer, difference, overlay_rules
from pyswarm._core.network.overlay import (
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
from pyswarm._core.network.reachability import CONFIRM_ROUNDS, PROBED_MAX, ReachabilityTracker
from pyswarm.model import IPAMConfig, Network, NetworkSpec
from pyswarm.model.objects import VXLAN_OPTION
from pyswarm.model.session import NetworkMember, NetworkNews, NetworkService

SUBNET = (IPAMConfig("10.0.1.0/24"),)
NET = Network("net", NetworkSpec("net"), ipam=SUBNET, driver_state={VXLAN_OPTION: "4097"})
WEB = NetworkService("web", "web", "10.0.1.2")


def task(id: str, node: str, address: str, *, takes_traffic: bool = True) -> NetworkMember:
    host = f"192.168.0.{node[1]}"
    return NetworkMember(id, node, host, (address,), id, "web", (), takes_traffic, vxlan_port=4789)


EVERYTHING = NetworkNews(
    "net",
    NET,
    services=(WEB,),
    members=(
        NetworkMember("n1", "n1", "192.168.0.1", ("10.0.1.250",), vxlan_port=4789),
        NetworkMember("n2", "n2", "192.168.0.2", ("10.0.1.251",), vxlan_port=4789),
        task("a", "n1", "10.0.1.3"),
        task("b", "n2", "10.0.1.4"),
        task("c", "n2", "10.0.1.5", takes_traffic=False),
    ),
)


def rules(view: NetworksView, node: str = "n1") -> list[Rule]:
    return difference({}, overlay_rules(view, node))[1]


def test_a_node_gets_its_segment_its_neighbours_and_the_virtual_ips() -> None:
    view = NetworksView()
    view.learn([EVERYTHING], full=True)
    assert rules(view) == [
        Segment("net", 4097, "192.168.0.1", 4789),
        OwnAddress("net", "10.0.1.250/24", "02:42:0a:00:01:fa"),
        OwnAddress("net", "10.0.1.2/32"),
        Neighbour("net", "02:42:0a:00:01:fb", ("10.0.1.251",), "192.168.0.2", 4789),
        Neighbour("net", "02:42:0a:00:01:04", ("10.0.1.4",), "192.168.0.2", 4789),
        Neighbour("net", "02:42:0a:00:01:05", ("10.0.1.5",), "192.168.0.2", 4789),
        LoadBalancingRule("net", "10.0.1.2", ("10.0.1.3", "10.0.1.4"), ("10.0.1.5",)),
    ]


def test_a_task_that_is_gone_leaves_nothing_behind() -> None:
    view = NetworksView()
    view.learn([EVERYTHING], full=True)
    there = overlay_rules(view, "n1")
    touched = view.learn([NetworkNews("net", removed_members=("b",))])
    gone, new = difference(there, overlay_rules(view, "n1", touched))
    assert gone == [
        LoadBalancingRule("net", "10.0.1.2", ("10.0.1.3", "10.0.1.4"), ("10.0.1.5",)),
        Neighbour("net", "02:42:0a:00:01:04", ("10.0.1.4",), "192.168.0.2", 4789),
    ]
    assert new == [LoadBalancingRule("net", "10.0.1.2", ("10.0.1.3",), ("10.0.1.5",))]


@pytest.mark.parametrize("update", [[NetworkNews("net", is_gone=True)], []])
def test_a_network_that_no_task_here_uses_any_more_is_taken_down(update: list[NetworkNews]) -> None:
    view = NetworksView()
    view.learn([EVERYTHING], full=True)
    there = overlay_rules(view, "n1")
    touched = view.learn(update, full=not update)
    gone, new = difference(there, overlay_rules(view, "n1", touched))
    assert (len(gone), new) == (7, [])
    assert gone[-1] == Segment("net", 4097, "192.168.0.1", 4789)


def test_tasks_on_nodes_without_overlay_networking_get_no_connections() -> None:
    view = NetworksView()
    lone = NetworkMember("b", "n2", "", ("10.0.1.4",), "b", "web", (), True)
    view.learn([EVERYTHING, NetworkNews("net", members=(lone,))], full=True)
    assert rules(view)[-1] == LoadBalancingRule("net", "10.0.1.2", ("10.0.1.3",), ("10.0.1.5",))


def test_every_address_has_a_hardware_address_of_its_own() -> None:
    assert mac_of("10.0.1.4") == "02:42:0a:00:01:04"
    assert mac_of("fd00::1") != mac_of("fd00::2")
    assert int(mac_of("fd00::1")[:2], 16) & 3 == 2  # locally administered, for one receiver


def test_a_node_that_moved_meets_its_neighbours_again() -> None:
    view = NetworksView()
    view.learn([EVERYTHING], full=True)
    there = overlay_rules(view, "n1")
    own = (
        NetworkMember("n1", "n1", "192.168.0.9", ("10.0.1.250",), vxlan_port=4789),
        NetworkMember("a", "n1", "192.168.0.9", ("10.0.1.3",), "a", "web", (), True),
    )
    touched = view.learn([NetworkNews("net", members=own)])
    gone, new = difference(there, overlay_rules(view, "n1", touched))
    assert gone == [Segment("net", 4097, "192.168.0.1", 4789)]
    assert new[0] == Segment("net", 4097, "192.168.0.9", 4789)
    known = [one for rules in there.values() for one in rules]
    for kind in (OwnAddress, Neighbour):
        assert {one for one in known if type(one) is kind} <= set(new)


def test_encrypted_network_uses_tunnels_and_a_new_key_changes_only_them() -> None:
    network = attrs.evolve(NET, spec=NetworkSpec("net", driver_options={"encrypted": ""}))
    members = [attrs.evolve(one, key=f"key of {one.id}") for one in EVERYTHING.members[:2]]
    told = attrs.evolve(EVERYTHING, network=network, members=tuple(members), secret=b"first")
    view = NetworksView()
    view.learn([told], full=True)
    own, other = inner_address("n1"), inner_address("n2")
    there = overlay_rules(view, "n1")
    assert difference({}, there)[1][:5] == [
        Tunnels("net", own, "192.168.0.1", 4790, b"first"),
        Peer("net", "key of n2", other, "192.168.0.2", 4790),
        Segment("net", 4097, own, 4789, is_encrypted=True),
        OwnAddress("net", "10.0.1.250/24", "02:42:0a:00:01:fa"),
        OwnAddress("net", "10.0.1.2/32"),
    ]
    assert Neighbour("net", "02:42:0a:00:01:fb", ("10.0.1.251",), other, 4789) in rules(view)
    assert "first" not in f"{told} {view.networks} {there}"
    touched = view.learn([NetworkNews("net", secret=b"second")])
    assert difference(there, overlay_rules(view, "n1", touched)) == (
        [Tunnels("net", own, "192.168.0.1", 4790, b"first")],
        [Tunnels("net", own, "192.168.0.1", 4790, b"second")],
    )
    assert not any(overlay_rules(view, "n1", encrypts=False).values()), "nothing goes out in clear"


def test_a_node_with_addresses_of_both_families_has_the_hardware_address_that_others_know() -> None:
    both = ("10.0.1.250", "fd00::250")
    told = attrs.evolve(EVERYTHING, members=(attrs.evolve(EVERYTHING.members[0], addresses=both),))
    view = NetworksView()
    view.learn([told], full=True)
    own = [one for one in rules(view) if isinstance(one, OwnAddress) and one.mac]
    [known] = [one for one in rules(view, "n2") if isinstance(one, Neighbour)]
    assert [one.mac for one in own] == [known.mac, known.mac]


def test_partition_routes_to_reachable_tasks_or_to_all_if_none_are() -> None:
    view = NetworksView()
    view.learn([EVERYTHING], full=True)
    names, client = Names(view), DnsClient(("net",))
    there = overlay_rules(view, "n1")

    def addresses() -> list[str]:
        found = answer(names, client, "tasks.web")
        return [one.value for one in found.records] if found else []

    both = LoadBalancingRule("net", "10.0.1.2", ("10.0.1.3", "10.0.1.4"), ("10.0.1.5",))
    near = LoadBalancingRule("net", "10.0.1.2", ("10.0.1.3",), ("10.0.1.4", "10.0.1.5"))
    cut = overlay_rules(view, "n1", view.lose(frozenset(["n2"])))
    assert difference(there, cut) == ([both], [near])
    assert addresses() == ["10.0.1.3"]
    view.learn([EVERYTHING], full=True)
    assert rules(view)[-1] == near, "updates do not change what this node observes"
    assert view.lose(frozenset(["n2"])) == ()
    view.lose(frozenset(["n1", "n2"]))
    assert rules(view)[-1] == both
    assert addresses() == ["10.0.1.3", "10.0.1.4"]
    assert difference(cut, overlay_rules(view, "n1", view.lose(frozenset()))) == ([near], [both])


def test_a_node_is_lost_and_found_after_several_answers_in_a_row() -> None:
    reach, judged = ReachabilityTracker(), []
    for answer_of_n2 in "++--+----++-++++":
        answered = ["n2", "n3"] if answer_of_n2 == "+" else ["n3"]
        assert reach.next_round(["n2", "n3"]) == ["n2", "n3"]
        reach.record(answered)
        judged.append("-" if reach.lost else "+")
    assert "".join(judged) == "+++++++-------++"
    for _ in range(CONFIRM_ROUNDS):
        reach.next_round(["n2"])
        reach.record([])
    assert reach.lost == {"n2"}
    reach.next_round([])
    assert not reach.lost, "it is on no common network any more"


def test_reachability_probes_cover_all_nodes_over_several_rounds() -> None:
    reach, nodes = ReachabilityTracker(), [f"n{number}" for number in range(2 * PROBED_MAX + 1)]
    asked = [reach.next_round(nodes) for _ in range(3)]
    assert [one for turn in asked for one in turn] == nodes
