"""The pings of overlay networks, against a model of what each path carries."""

import pytest

from pyswarm._core.network import NetworksView
from pyswarm._core.network.paths import FULL_EVERY_ROUNDS, SMALL_PING, OverlayPaths
from pyswarm._core.network.reachability import CONFIRM_ROUNDS, PROBED_MAX, ReachabilityTracker
from pyswarm.model import Network, NetworkSpec
from pyswarm.model.session import NetworkMember, NetworkNews


def network(name, peers=1, *, has_tasks=True, **driver_options):
    members = []
    for id in ["self", *map(str, range(peers))]:
        place = {"host": f"host-{id}", "vxlan_port": 4789}
        members.append(NetworkMember(id, id, addresses=(f"{name}/{id}",), name=f"n{id}", **place))
        members.append(NetworkMember(f"t{id}", id, service_id="web", takes_traffic=has_tasks))
    spec = NetworkSpec(name, driver_options=driver_options)
    return NetworkNews(name, Network(name, spec), members=tuple(members))


class Pinger:
    def __init__(self, *networks, **mtus):
        view, self.paths, self.replies = NetworksView(), OverlayPaths(), {}
        view.learn(networks)
        self.view = view
        self.paths.follow(view, "self", dict.fromkeys(view.networks, 1450) | mtus)

    def run(self, limits, rounds=CONFIRM_ROUNDS + 1):
        """Ping addresses that carry packets up to these sizes, and return the problems."""
        for _ in range(rounds):
            self.pings = self.paths.next_round(self.replies)
            self.replies = {to: size for to, size in self.pings if size <= limits.get(to, size)}
        return list(self.paths.problems())


def test_a_path_that_drops_large_packets_is_reported_until_it_is_repaired():
    pinger = Pinger(network("back"))
    (problem,) = pinger.run({"back/0": 1360})
    assert "host-0 (node n0)" in problem
    assert problem.endswith("mtu=1350")
    assert pinger.run({"back/0": 1360}) == [problem]
    assert not pinger.paths.lost_peers()
    assert pinger.run({}, 2) == []


@pytest.mark.parametrize("limit", [0, 1000])
def test_a_few_lost_pings_are_no_problem(limit):
    assert Pinger(network("back")).run({"back/0": limit}, CONFIRM_ROUNDS) == []


def test_a_working_path_gets_few_full_pings_and_a_later_fault_is_still_found():
    pinger = Pinger(network("back"))
    assert pinger.run({}, FULL_EVERY_ROUNDS) == []
    assert pinger.pings == [("back/0", SMALL_PING)]
    (problem,) = pinger.run({"back/0": 1360})
    assert problem.endswith("mtu=1350")


def test_the_network_with_the_largest_mtu_is_pinged():
    pinger = Pinger(network("small"), network("large"), small=1200)
    (problem,) = pinger.run({"small/0": 1300, "large/0": 1300})
    assert problem.startswith("the network large")


def test_the_port_of_encrypted_networks_is_checked_beside_a_working_plain_network():
    (problem,) = Pinger(network("plain"), network("safe", encrypted="")).run({"safe/0": 0})
    assert "host-0 at UDP port 4790" in problem


def test_a_node_without_running_tasks_is_avoided_but_not_reported():
    pinger = Pinger(network("back", has_tasks=False))
    assert pinger.run({"back/0": 0}) == []
    assert list(pinger.paths.lost_peers()) == ["0"]


@pytest.mark.parametrize("peers", [100, 1000])
def test_the_pings_of_a_round_do_not_grow_with_the_swarm(peers):
    pinger = Pinger(network("back", peers))
    pinger.run({})
    assert len(pinger.pings) == 2 * PROBED_MAX


@pytest.mark.parametrize("limit", [0, 1000])
def test_a_failure_is_confirmed_without_waiting_for_the_nodes_next_turn(limit):
    assert Pinger(network("back", 1000)).run({"back/0": limit})


def test_a_repair_is_noticed_without_waiting_for_the_nodes_next_turn():
    pinger = Pinger(network("back", 1000))
    pinger.run({"back/0": 0})
    assert pinger.run({}) == []


def test_a_node_that_a_client_has_missed_is_probed_next():
    tracker = ReachabilityTracker(per_round=1)
    tracker.suspect("z")
    assert tracker.next_round(["a", "b", "z"]) == ["a", "z"]


@pytest.mark.parametrize(("cut", "intact"), [("safe", "plain"), ("plain", "safe")])
def test_a_peer_is_avoided_only_on_the_networks_that_do_not_reach_it(cut, intact):
    pinger = Pinger(network("plain"), network("safe", encrypted=""))
    pinger.run({f"{cut}/0": 0})
    assert pinger.view.lose(*pinger.paths.lost_by_kind()) == ((cut, "service", "web"),)
    assert (pinger.view.networks[cut].lost, pinger.view.networks[intact].lost) == ({"0"}, set())
