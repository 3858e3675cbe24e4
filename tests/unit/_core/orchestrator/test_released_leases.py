"""Ports, addresses and subnets stay leased while they are used, and then go to whoever waits."""

import pytest

from pyswarm import service_spec
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.leases import VXLAN_OPTION, Leases
from pyswarm.errors import AddressesExhausted, InvalidArgument, NotFound, PortInUse
from pyswarm.model import IPAMConfig, Network, NetworkSpec, TaskState, replace
from pyswarm.model.specs import IPAMOptions
from support.reconciler_harness import WHY, ReconcilerHarness


def spec(name="web", **keys):
    return service_spec(name, image="v1", **keys)


def ports_of(swarm, id):
    endpoint = swarm.service(id).endpoint
    return [port.published_port for port in endpoint.ports] if endpoint else []


def subnets(*texts):
    return IPAMOptions(configs=tuple(map(IPAMConfig, texts)))


def allocation_error(swarm, id, gone=()):
    return Allocator(swarm.store, swarm.now).allocation_error(
        swarm.store, swarm.tasks(id)[-1], gone
    )


def used(swarm):
    """Return the leased addresses by network, on which a new leader must agree."""
    (running,) = (one for one in swarm._running if isinstance(one, Allocator))
    assert running.used() == Allocator(swarm.store, swarm.now).used()
    return running.used()


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"ports": ["80:80"]}, [[], [81]]),
        ({"ports": ["80:80"], "networks": ["missing"]}, [[], [81]]),
        ({"ports": ["80:80/udp", "81:81"]}, [[80], []]),
        ({}, [[80], [81]]),
        (None, [[80], [81]]),
    ],
)
def test_a_service_frees_exactly_the_ports_that_it_gives_up(change, expected):
    swarm = ReconcilerHarness(1)
    web = swarm.create(spec(ports=["80:80", "81:81"], replicas=0))
    waiting = [swarm.create(spec(f"s{port}", ports=[f"{port}:1"])) for port in (80, 81)]
    assert isinstance(allocation_error(swarm, waiting[0]), PortInUse)
    swarm.remove(web) if change is None else swarm.update(web, spec(replicas=0, **change))
    assert [ports_of(swarm, id) for id in waiting] == expected
    used(swarm)


def test_a_target_that_is_published_twice_keeps_both_of_its_chosen_ports():
    swarm = ReconcilerHarness(1)
    web = swarm.create(spec(ports=[80, 80]))
    swarm.update(web, spec(ports=[81, 80, 80, "30002:82"]))
    assert ports_of(swarm, web) == [30003, 30000, 30001, 30002]
    swarm.update(web, spec(ports=[80]))
    assert ports_of(swarm, swarm.create(spec("other", ports=["30001:1"]))) == [30001]


@pytest.mark.parametrize("mode", ["vip", "dnsrr"])
@pytest.mark.parametrize("driver", ["overlay", "bridge"])
def test_a_task_waits_for_its_network(mode, driver):
    swarm = ReconcilerHarness(1, ingress=False)
    web = swarm.create(spec(networks=["net-late"], endpoint_mode=mode))
    assert isinstance(allocation_error(swarm, web), NotFound)
    swarm.network("late", driver=driver)
    assert swarm.live(web, TaskState.ASSIGNED) and allocation_error(swarm, web) is None


def test_nodes_and_published_services_follow_the_ingress_network():
    swarm = ReconcilerHarness(2)
    swarm.turn(lambda tx: tx.delete("network", "ingress", WHY))
    assert not swarm.store.node("n2").attachments and used(swarm) == {}
    web = swarm.create(spec(ports=[80]))
    assert "ingress network is missing" in str(allocation_error(swarm, web))
    swarm.network("new", ingress=True)
    assert used(swarm) == {"net-new": 4} and allocation_error(swarm, web) is None
    swarm.forget_node("n2")
    assert used(swarm) == {"net-new": 3}


def test_a_network_without_a_subnet_gets_the_next_free_one():
    swarm = ReconcilerHarness(1, ingress=False, pools=("10.0.0.0/24",))
    swarm.network("first")
    swarm.turn(lambda tx: tx.create(Network("late", NetworkSpec("late")), WHY))
    web = swarm.create(spec(networks=["late"]))
    assert "no subnet" in str(allocation_error(swarm, web))
    swarm.turn(lambda tx: tx.delete("network", "net-first", WHY))
    assert swarm.live(web, TaskState.ASSIGNED)[0].networks[0].addresses == ("10.0.0.3/24",)


def test_a_network_with_a_custom_driver_gets_only_what_that_grants():
    swarm = ReconcilerHarness(1, ingress=False)
    network = swarm.network("custom", ipam=IPAMOptions(driver="corp"))
    web = swarm.create(spec(networks=[network.id]))
    assert "corp" in str(allocation_error(swarm, web))
    granted = (IPAMConfig("172.20.0.0/24"),)
    swarm.turn(lambda tx: tx.update(Leases.rebuild(tx).allocate(tx, network, granted), WHY))
    assert swarm.tasks(web)[0].networks[0].addresses == ("172.20.0.3/24",)


def test_leased_subnets_outlast_a_change_of_the_pools():
    swarm = ReconcilerHarness(0, ingress=False, pools=("10.0.0.0/24",))
    swarm.network("first")
    swarm.turn(lambda tx: tx.update(replace(tx.swarm, default_addr_pools=("10.0.0.0/23",)), WHY))
    swarm.turn(lambda tx: tx.create(Network("next", NetworkSpec("next")), WHY))
    assert swarm.store.network("next").ipam[0].subnet == "10.0.1.0/24"


@pytest.mark.parametrize("mode", ["vip", "dnsrr"])
def test_nothing_is_leased_while_one_network_is_full(mode):
    swarm = ReconcilerHarness(0, ingress=False)
    swarm.network("large")
    swarm.network("tiny", ipam=subnets("172.20.0.0/30"))
    first = swarm.create(spec("first", networks=["net-tiny"], endpoint_mode="dnsrr"))
    web = swarm.create(spec(networks=["net-large", "net-tiny"], endpoint_mode=mode))
    assert used(swarm) == {"net-large": 0, "net-tiny": 1}
    assert isinstance(allocation_error(swarm, web), AddressesExhausted)
    assert (allocation_error(swarm, web, swarm.tasks(first)) is None) == (mode == "dnsrr")
    swarm.remove(first)
    assert used(swarm) == {"net-large": 1, "net-tiny": 1}


def test_a_task_gets_an_address_of_each_family_from_the_first_subnet_with_room_or_none():
    swarm = ReconcilerHarness(0, ingress=False)
    swarm.network("net", ipam=subnets("fd00::/126", "172.20.0.0/30", "172.21.0.0/29"))
    web = swarm.create(spec(networks=["net-net"], endpoint_mode="dnsrr", replicas=3))
    addresses = [one.addresses for task in swarm.tasks(web) for one in task.networks]
    assert addresses == [("172.20.0.2/30", "fd00::2/126"), ("172.21.0.2/29", "fd00::3/126")]
    assert used(swarm) == {"net-net": 4}


def test_a_service_has_one_address_on_each_of_its_current_networks():
    swarm = ReconcilerHarness(0, ingress=False)
    swarm.network("a", ipam=subnets("172.20.0.0/24", "fd00::/64"))
    swarm.network("b")
    web = swarm.create(spec(networks=["net-a", "net-a", "net-b"], replicas=0))
    assert used(swarm) == {"net-a": 1, "net-b": 1}
    swarm.update(web, spec(networks=["net-b", "net-b"]))
    assert used(swarm) == {"net-a": 0, "net-b": 2}


def test_a_vxlan_id_stays_leased_while_any_network_has_it():
    swarm = ReconcilerHarness(0, ingress=False)
    options = {VXLAN_OPTION: "4096"}

    def create(tx, name):
        spec = NetworkSpec(name, driver_options=options)
        tx.create(
            Network(name, spec, ipam=(IPAMConfig(f"172.20.{name}.0/24"),), driver_state=options),
            WHY,
        )

    swarm.turn(lambda tx: [create(tx, name) for name in "12"])
    leases = Leases.rebuild(swarm.store)
    for added, removed, expected in [
        ("3", "12", "4097"),
        ("", "1", "4097"),
        ("", "12", "4096"),
    ] * 2:
        tx = swarm.store.begin(swarm.store.version + 1, swarm.now)  # each of these is dropped
        for name in added:
            create(tx, name)
        for name in removed:
            tx.delete("network", name, WHY)
        assert (
            leases.allocate(tx, Network("new", NetworkSpec("new"))).driver_state[VXLAN_OPTION]
            == expected
        )
    with pytest.raises(InvalidArgument):
        swarm.network("bad", driver_options={VXLAN_OPTION: "x"})


def test_the_address_that_was_kept_for_a_removed_node_goes_to_a_task():
    swarm = ReconcilerHarness(0, ingress=False)
    swarm.node("n1", engine={"pyswarm.overlay": "kernel"})
    swarm.network("net", ipam=subnets("172.20.0.0/29"))
    web = swarm.create(spec(networks=["net-net"], replicas=4, reserve_cpu=1))
    assert len(swarm.live(web, TaskState.NEW)) == 1
    swarm.forget_node("n1")
    assert not swarm.live(web, TaskState.NEW)


@pytest.mark.parametrize("ports", [[], ["30009:80"]])
def test_the_search_for_a_port_ignores_a_service_that_has_given_up_its_chosen_port(ports):
    swarm = ReconcilerHarness(0)
    swarm.update(swarm.create(spec(ports=[80])), spec(ports=ports))
    assert ports_of(swarm, swarm.create(spec("other", ports=[80]))) == [30000]


def test_the_search_for_a_port_ignores_a_removed_service():
    swarm = ReconcilerHarness(0)
    swarm.remove(swarm.create(spec(ports=[80])))
    assert ports_of(swarm, swarm.create(spec("other", ports=[80]))) == [30000]


def test_a_new_leader_detaches_the_nodes_from_a_network_that_is_gone():
    swarm = ReconcilerHarness(1, twins=False)
    swarm.changes_max = 1
    swarm.turn(lambda tx: tx.delete("network", "ingress", WHY))
    swarm.rebuild()
    swarm.run(0)
    assert swarm.store.node("n1").attachments == ()


def test_a_host_port_conflicts_with_an_ingress_port_until_its_last_service_is_gone():
    swarm = ReconcilerHarness(0)
    ids = [swarm.create(spec(name, ports=["80:80@host"])) for name in "ab"]
    swarm.update(ids[0], spec("a", ports=["80:80@host", 81]))
    swarm.twins = False
    (leases,) = (one.leases for one in swarm._running if isinstance(one, Allocator))

    def check(tx):
        leases.check_ports(tx, spec(ports=[82, "80:80"]), "")

    for id in ids:
        with pytest.raises(PortInUse):
            swarm.turn(check)
        swarm.remove(id)
    swarm.turn(check)


def test_an_ended_task_frees_its_address_although_it_stays_in_the_history():
    swarm = ReconcilerHarness(1, ingress=False)
    swarm.network("a")
    web = swarm.create(spec(networks=["net-a"], replicas=2, restart_condition="none"))
    before = used(swarm)["net-a"]
    swarm.report(swarm.tasks(web)[0], TaskState.FAILED)
    assert (len(swarm.tasks(web)), used(swarm)["net-a"]) == (2, before - 1)
