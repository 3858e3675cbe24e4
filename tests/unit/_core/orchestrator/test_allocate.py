"""Allocation of subnets, addresses and ports, as recorded in ``pools.jsonl``."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._core.node.queries.convergence import ConvergenceWatcher
from pyswarm._core.orchestrator.leases import Leases
from pyswarm.ipam import PoolExhausted, PoolOverlap, PortInUse
from pyswarm.model.objects import VXLAN_OPTION, Endpoint, Network, Service
from pyswarm.model.session import OVERLAY_LABEL
from pyswarm.model.specs import (
    EndpointSpec,
    Global,
    IPAMConfig,
    IPAMOptions,
    NetworkAttachmentConfig,
    NetworkSpec,
    PortConfig,
    RestartPolicy,
    ServiceSpec,
    UpdateConfig,
)
from pyswarm.model.states import Availability, EndpointMode, Protocol, PublishMode, TaskState
from support.reconciler_harness import WHY, ReconcilerHarness, make_spec


def on(*names: str) -> tuple[NetworkAttachmentConfig, ...]:
    return tuple(NetworkAttachmentConfig(f"net-{name}") for name in names)


def addresses(world: ReconcilerHarness, service_id: str) -> list[str]:
    return [a for t in world.tasks(service_id) for n in t.networks for a in n.addresses]


def vips(world: ReconcilerHarness, service_id: str) -> dict[str, str]:
    endpoint = world.service(service_id).endpoint
    return {vip.network_id: vip.address for vip in endpoint.virtual_ips} if endpoint else {}


def published(world: ReconcilerHarness, service_id: str) -> list[int]:
    endpoint = world.service(service_id).endpoint
    return [port.published_port for port in endpoint.ports] if endpoint else []


def test_user_networks_count_from_the_first_pool_and_ingress_takes_the_last() -> None:
    world = ReconcilerHarness(pools=("10.20.0.0/16", "10.30.0.0/16"), subnet_size=26)
    ingress = world.store.network("ingress")
    assert ingress is not None and ingress.ipam[0].subnet == "10.30.255.192/26"
    assert ingress.driver_state[VXLAN_OPTION] == "4096"
    one, two = world.network("net1"), world.network("net2")
    assert (one.ipam[0].subnet, one.ipam[0].gateway) == ("10.20.0.0/26", "10.20.0.1")
    assert two.ipam[0].subnet == "10.20.0.64/26"
    assert (one.driver_state[VXLAN_OPTION], two.driver_state[VXLAN_OPTION]) == ("4097", "4098")


def test_network_that_no_pool_can_serve_is_rejected() -> None:
    world = ReconcilerHarness(pools=("10.20.0.0/28",), subnet_size=29)
    world.network("a")
    with pytest.raises(PoolExhausted, match=r"10\.20\.0\.0/28"):
        world.network("b")
    given = IPAMOptions(configs=(IPAMConfig(subnet="10.20.0.0/30"),))
    with pytest.raises(PoolOverlap):
        world.network("c", ipam=given)
    outside = IPAMOptions(configs=(IPAMConfig(subnet="192.168.7.0/24", gateway="192.168.7.9"),))
    assert world.network("d", ipam=outside).ipam[0].gateway == "192.168.7.9"
    bridge = world.network("e", driver="bridge")
    assert bridge.ipam == () and not bridge.driver_state


def test_fresh_subnet_allocates_gateway_service_tasks_then_nodes() -> None:
    """Gateway .1, the service's address .2, its tasks .3 and on, then the nodes'."""
    world = ReconcilerHarness(2)
    world.network("a")
    service_id = world.create(make_spec(replicas=3, networks=on("a")))
    assert vips(world, service_id) == {"net-a": "10.255.224.2/20"}
    assert addresses(world, service_id) == ["10.255.224.3/20", "10.255.224.4/20", "10.255.224.5/20"]
    balancers = [a.addresses for n in world.store.nodes() for a in n.attachments[1:]]
    assert balancers == [("10.255.224.6/20",), ("10.255.224.7/20",)]
    other = world.create(make_spec("other", replicas=1, networks=on("a")))
    assert vips(world, other) == {"net-a": "10.255.224.8/20"}


def test_every_node_has_an_address_on_ingress() -> None:
    world = ReconcilerHarness(2)
    world.node("n3")
    attached = [node.attachments for node in world.store.nodes()]
    assert [[a.network_id for a in some] for some in attached] == [["ingress"]] * 3
    assert len({some[0].addresses for some in attached}) == 3


def test_ended_tasks_give_their_addresses_back_and_balancers_go() -> None:
    world = ReconcilerHarness(1, subnet_size=29)
    world.network("a")
    policy = RestartPolicy(delay=5.0)
    service_id = world.create(make_spec(replicas=2, networks=on("a"), restart=policy))
    world.run(2)
    for _ in range(20):  # 6 usable: gateway, service, two tasks, balancer, one to spare
        task = world.live(service_id)[0]
        world.report(task, TaskState.FAILED)
        world.run(7)
        assert len(world.live(service_id)) == 2
    world.remove(service_id)
    world.run(5)
    assert [a.network_id for a in world.store.node("n1").attachments] == ["ingress"]  # type: ignore[union-attr]


def test_exhausted_network_serves_waiting_services_when_addresses_are_freed() -> None:
    world = ReconcilerHarness(1, subnet_size=29)
    world.network("a")
    first = world.create(make_spec("first", replicas=3, networks=on("a")))
    second = world.create(make_spec("second", replicas=1, networks=on("a")))
    world.run(2)
    assert world.service(second).endpoint is None
    assert [task.state for task in world.tasks(second)] == [TaskState.NEW]
    world.remove(first)
    world.run(5)
    assert len(world.live(second)) == 1


def test_waiting_services_get_addresses_before_waiting_tasks() -> None:
    """A new leader decides the same, which the harness checks at every turn."""
    world = ReconcilerHarness(3)
    network = world.network("small", ipam=IPAMOptions(configs=(IPAMConfig("192.168.0.0/29"),)))
    attached = (NetworkAttachmentConfig(network.id),)
    first = world.create(make_spec("first", replicas=3, networks=attached))
    second = world.create(make_spec("second", replicas=1, networks=attached))
    assert world.service(second).endpoint is None
    spec = world.service(first).spec
    task = attrs.evolve(spec.task, networks=())
    world.update(first, attrs.evolve(spec, task=task))
    freed = world.service(second).endpoint
    assert freed is not None and [vip.address for vip in freed.virtual_ips] == ["192.168.0.2/29"]


def test_a_task_that_waits_gets_the_same_address_from_a_new_leader() -> None:
    """Removed tasks are deleted after addresses have been allocated, whichever leader decides."""
    world = ReconcilerHarness(3)
    small = world.network("small", ipam=IPAMOptions(configs=(IPAMConfig("192.168.0.0/29"),)))
    other = world.network("other")
    attached = tuple(NetworkAttachmentConfig(network.id) for network in (other, small))
    service_id = world.create(make_spec(replicas=3, networks=attached))
    world.change(service_id, image="app:2", replicas=1)
    (waits,) = [task for task in world.tasks(service_id) if task.state is TaskState.NEW]
    world.run(10)
    served = world.store.task(waits.id)
    assert served is not None and served.state is TaskState.RUNNING
    assert [one.addresses for one in served.networks] == [("10.255.224.6/20",), ("192.168.0.6/29",)]


def test_dnsrr_has_no_virtual_address_and_comes_back_with_a_new_one() -> None:
    world = ReconcilerHarness()
    world.network("a")
    service_id = world.create(make_spec(replicas=1, networks=on("a")))
    before = vips(world, service_id)
    world.change(service_id, endpoint=EndpointSpec(mode=EndpointMode.DNSRR))
    assert vips(world, service_id) == {}
    world.run(40)
    world.change(service_id, endpoint=EndpointSpec(mode=EndpointMode.VIP))
    assert vips(world, service_id).keys() == before.keys()


def test_ingress_is_the_first_attachment() -> None:
    world = ReconcilerHarness()
    world.network("a")
    service_id = world.create(make_spec(replicas=1, networks=on("a"), ports=[PortConfig(80)]))
    assert list(vips(world, service_id)) == ["ingress", "net-a"]
    task = world.tasks(service_id)[0]
    assert [a.network_id for a in task.networks] == ["ingress", "net-a"]
    assert task.endpoint == world.service(service_id).endpoint


def test_an_endpoint_is_there_once_something_was_allocated() -> None:
    world = ReconcilerHarness()
    service_id = world.create(make_spec(replicas=1))
    world.change(service_id, endpoint=EndpointSpec())
    assert world.service(service_id).endpoint is None
    world.change(service_id, endpoint=EndpointSpec(ports=(PortConfig(80),)))
    world.change(service_id, endpoint=EndpointSpec())
    assert world.service(service_id).endpoint == Endpoint()
    world.run(5)
    assert len(world.live(service_id)) == 1


def test_a_service_on_a_nodes_own_network_has_no_address_there() -> None:
    world = ReconcilerHarness()
    world.network("host", driver="host")
    service_id = world.create(make_spec(replicas=1, networks=on("host")))
    assert vips(world, service_id) == {"net-host": ""}
    world.rebuild()
    world.run(2)
    assert len(world.live(service_id)) == 1
    world.remove(service_id)


def test_dynamic_ports_are_serial_and_kept() -> None:
    """Recorded (auto-ports): a freed 30001 is not given again after 30002."""
    world = ReconcilerHarness()
    ids = [world.create(make_spec(f"s{n}", replicas=0, ports=[PortConfig(80)])) for n in range(3)]
    assert [published(world, id) for id in ids] == [[30000], [30001], [30002]]
    world.remove(ids[1])
    again = world.create(make_spec("again", replicas=0, ports=[PortConfig(80)]))
    assert published(world, again) == [30003]
    udp = world.create(make_spec("udp", replicas=0, ports=[PortConfig(80, protocol=Protocol.UDP)]))
    assert published(world, udp) == [30000]
    world.change(ids[0], endpoint=EndpointSpec(ports=(PortConfig(81), PortConfig(80))))
    assert published(world, ids[0]) == [30004, 30000]
    fixed = world.create(
        make_spec("fixed", replicas=0, ports=[PortConfig(1, 30005), PortConfig(2)])
    )
    assert published(world, fixed) == [30005, 30006]


def test_host_ports_are_left_alone() -> None:
    world = ReconcilerHarness()
    host = PortConfig(80, publish_mode=PublishMode.HOST)
    service_id = world.create(make_spec(mode=Global(), ports=[host]))
    world.run(2)
    assert published(world, service_id) == [0] and vips(world, service_id) == {}
    assert len(world.live(service_id)) == 3


def check(world: ReconcilerHarness, spec: ServiceSpec, service_id: str) -> None:
    Leases.rebuild(world.store).check_ports(world.store.fork(world.now), spec, service_id)


@pytest.mark.parametrize(
    ("mine", "theirs", "text"),
    [
        ("ingress", "ingress", "as an ingress port"),
        ("ingress", "host", "as a host-published port"),
        ("host", "ingress", "as an ingress port"),
        ("host", "host", ""),
    ],
)
def test_port_conflict_names_the_owning_service(mine: str, theirs: str, text: str) -> None:
    world = ReconcilerHarness()
    world.create(
        make_spec(
            "other", replicas=0, ports=[PortConfig(80, 8080, publish_mode=PublishMode(theirs))]
        )
    )
    spec = make_spec("mine", ports=[PortConfig(80, 8080, publish_mode=PublishMode(mine))])
    if not text:
        check(world, spec, "")
        return
    with pytest.raises(PortInUse) as caught:
        check(world, spec, "")
    expected = f"port '8080' is already in use by service 'other' (service-other) {text}"
    assert str(caught.value) == expected
    check(world, spec, "service-other")
    check(world, make_spec("mine", ports=[PortConfig(80, 8080, Protocol.UDP)]), "")


def test_dynamically_assigned_port_conflicts_too() -> None:
    world = ReconcilerHarness()
    world.create(make_spec("other", replicas=0, ports=[PortConfig(80)]))
    with pytest.raises(PortInUse):
        check(world, make_spec("mine", ports=[PortConfig(80, 30000)]), "")


def test_unallocatable_port_does_not_reserve_the_other_ports() -> None:
    """Docker accepts a service whose port cannot be allocated. Its tasks stay ``NEW``."""
    world = ReconcilerHarness(1)
    impossible = (PortConfig(80, 8080), PortConfig(81, 70_000))
    first = world.create(make_spec("first", ports=impossible))
    world.run(5)
    assert [task.state for task in world.tasks(first)] == [TaskState.NEW]
    world.remove(first)
    assert world.tasks() == []
    second = world.create(make_spec("second", ports=[PortConfig(80, 8080)]))
    world.run(5)
    world.change(second, endpoint=EndpointSpec(ports=impossible))
    world.run(5)
    world.change(second, endpoint=EndpointSpec(ports=(PortConfig(80, 9090),)))
    third = world.create(make_spec("third", ports=[PortConfig(80, 8080)]))
    world.run(5)
    assert len(world.live(second)) == len(world.live(third)) == 1


def test_tasks_stop_waiting_when_the_unavailable_port_is_removed() -> None:
    world = ReconcilerHarness(2)
    slow = UpdateConfig(parallelism=1, delay=1000.0)
    spec = make_spec(replicas=2, ports=[PortConfig(80, 70_000)], update=slow)
    service_id = world.create(spec)
    world.run(2)
    assert [task.state for task in world.tasks(service_id)] == [TaskState.NEW] * 2
    world.change(service_id, endpoint=None)
    world.run(5)
    assert len(world.live(service_id)) == 2  # the second slot is updated much later


def test_missing_ingress_keeps_tasks_new_until_it_is_there() -> None:
    world = ReconcilerHarness(ingress=False)
    service_id = world.create(make_spec(replicas=1, ports=[PortConfig(80)]))
    world.run(1)
    assert world.tasks(service_id)[0].state is TaskState.NEW
    world.network("ingress", ingress=True)
    world.run(1)
    assert len(world.live(service_id)) == 1


def test_a_task_that_is_replaced_while_it_waits_ends() -> None:
    """The task never reaches the scheduler, so nothing else would shut it down."""
    world = ReconcilerHarness(ingress=False)
    service_id = world.create(make_spec(replicas=1, ports=[PortConfig(80)]))
    world.change(service_id, force=True)
    world.run(1)
    old, new = world.tasks(service_id)
    assert (old.state, old.desired_state) == (TaskState.SHUTDOWN, TaskState.SHUTDOWN)
    assert new.state is TaskState.NEW


def test_network_removed_takes_the_balancers_along() -> None:
    world = ReconcilerHarness(2)
    world.network("a")
    service_id = world.create(make_spec(replicas=2, networks=on("a")))
    world.run(2)
    world.remove(service_id)
    world.turn(lambda tx: tx.delete("network", "net-a", WHY))
    assert {a.network_id for n in world.store.nodes() for a in n.attachments} == {"ingress"}


def test_requested_addresses_and_ipv6_are_allocated() -> None:
    world = ReconcilerHarness()
    ipam = IPAMOptions(configs=(IPAMConfig(subnet="fd00:1::/64"), IPAMConfig(subnet="10.9.0.0/24")))
    world.network("a", ipv6=True, ipam=ipam)
    wanted = NetworkAttachmentConfig("net-a", aliases=("db",), addresses=("10.9.0.77",))
    service_id = world.create(make_spec(replicas=1, networks=(wanted,)))
    attachment = world.tasks(service_id)[0].networks[0]
    assert attachment.addresses == ("10.9.0.77/24", "fd00:1::2/64")
    assert attachment.aliases == ("db",)


def test_a_requested_address_outside_the_range_is_allocated_when_the_range_is_full() -> None:
    world = ReconcilerHarness(1)
    config = IPAMConfig("10.9.0.0/24", range="10.9.0.0/29")
    world.network("a", ipam=IPAMOptions(configs=(config,)))
    filler = world.create(make_spec("filler", replicas=8, networks=on("a")))
    assert len(addresses(world, filler)) < 8
    wanted = NetworkAttachmentConfig("net-a", addresses=("10.9.0.77",))
    without_vip = EndpointSpec(mode=EndpointMode.DNSRR)
    spec = attrs.evolve(make_spec(replicas=1, networks=(wanted,)), endpoint=without_vip)
    assert addresses(world, world.create(spec)) == ["10.9.0.77/24"]


def test_tasks_share_the_spec_object_of_their_service() -> None:
    world = ReconcilerHarness()
    service: Service = world.service(world.create(make_spec(replicas=3)))
    assert all(task.spec is service.spec.task for task in world.tasks(service.id))


def test_auxiliary_addresses_are_never_given_out() -> None:
    world = ReconcilerHarness(1)
    config = IPAMConfig("192.168.0.0/29", reserved={"router": "192.168.0.1", "nas": "192.168.0.3"})
    world.network("small", ipam=IPAMOptions(configs=(config,)))
    world.create(make_spec(replicas=5, networks=on("small")))
    given = [one.addresses[0] for task in world.tasks() for one in task.networks]
    assert given == ["192.168.0.4/29", "192.168.0.5/29", "192.168.0.6/29"]  # .2 is the virtual IP


def test_an_auxiliary_address_that_an_older_version_gave_out_is_not_given_again() -> None:
    world = ReconcilerHarness(1)
    network = world.network("small", ipam=IPAMOptions(configs=(IPAMConfig("192.168.0.0/29"),)))
    service_id = world.create(make_spec(replicas=1, networks=on("small")))
    (config,) = network.ipam
    stored = attrs.evolve(network, ipam=(attrs.evolve(config, reserved={"nas": "192.168.0.3"}),))
    world.turn(lambda tx: tx.update(stored, WHY))
    world.rebuild()
    assert world.tasks()[0].networks[0].addresses == ("192.168.0.3/29",)
    world.remove(service_id)
    world.run(5)
    world.create(make_spec(replicas=5, networks=on("small")))
    given = [one.addresses[0] for task in world.tasks() for one in task.networks]
    assert len(given) == 3 and "192.168.0.3/29" not in given


@pytest.mark.parametrize("ip_range", ["", "192.168.0.0/28"])
def test_tasks_leave_an_address_for_each_of_their_nodes(ip_range: str) -> None:
    world = ReconcilerHarness(0)
    for name in ("n1", "n2", "n3"):
        world.node(name, engine={OVERLAY_LABEL: "kernel"})
    config = IPAMConfig("192.168.0.0/27", range=ip_range)
    world.network("small", ipam=IPAMOptions(configs=(config,)))
    world.create(make_spec(replicas=40, networks=on("small")))
    assert all(len(node.attachments) == 2 for node in world.store.nodes())
    usable = 14 if ip_range else 29
    assert sum(bool(task.networks) for task in world.tasks()) == usable - 1 - 3


def test_tasks_leave_an_address_for_a_node_that_has_given_its_own_back() -> None:
    world = ReconcilerHarness(0)
    world.node("n1", engine={OVERLAY_LABEL: "kernel"})
    world.network("small", ipam=IPAMOptions(configs=(IPAMConfig("192.168.0.0/29"),)))
    world.remove(world.create(make_spec("first", replicas=1, networks=on("small"))))
    world.run(5)
    assert [len(node.attachments) for node in world.store.nodes()] == [1]
    world.create(make_spec(replicas=9, networks=on("small")))
    assert [len(node.attachments) for node in world.store.nodes()] == [2]


def test_a_node_without_an_address_blocks_its_task() -> None:
    world = ReconcilerHarness(2)
    world.network("small", ipam=IPAMOptions(configs=(IPAMConfig("192.168.0.0/29"),)))
    world.node("n2", availability=Availability.PAUSE)
    service_id = world.create(make_spec(replicas=2, networks=on("small")))
    world.run(2)
    world.node("n2", availability=Availability.ACTIVE)
    world.change(service_id, replicas=3)  # the task takes the last address
    world.report(world.tasks(service_id, slot=3)[0], TaskState.STARTING, "network is not known")
    outcome = ConvergenceWatcher(world.service(service_id)).check(world.store)
    assert outcome.reason == "its node has no address on network small, whose subnet is full"


def test_addresses_that_were_held_for_nodes_go_to_waiting_tasks_after_placement() -> None:
    world = ReconcilerHarness(0)
    for name in ("n1", "n2", "n3"):
        world.node(name, engine={OVERLAY_LABEL: "kernel"})
    world.network("small", ipam=IPAMOptions(configs=(IPAMConfig("192.168.0.0/28"),)))
    for name in ("n2", "n3"):
        world.node(name, availability=Availability.PAUSE)
    service_id = world.create(make_spec(replicas=10, networks=on("small")))
    assert len(addresses(world, service_id)) == 10


def test_services_that_do_not_fit_into_a_turn_get_their_ports_in_later_turns() -> None:
    world = ReconcilerHarness(changes_max=8, twins=False)
    ports = [PortConfig(target_port=80)]
    services = [Service(name, make_spec(name, replicas=0, ports=ports)) for name in "abcdef"]
    world.turn(lambda tx: [tx.create(service, WHY) for service in services])
    assert not all(published(world, service.id) for service in services)
    world.run(1)
    assert all(published(world, service.id) for service in services)


def test_networks_that_do_not_fit_into_a_turn_get_their_subnets_in_later_turns() -> None:
    world = ReconcilerHarness(changes_max=8, twins=False)
    networks = [Network(name, NetworkSpec(name)) for name in "abcdef"]
    world.turn(lambda tx: [tx.create(network, WHY) for network in networks])
    assert not all(network.ipam for network in world.store.networks())
    world.run(1)
    assert all(network.ipam for network in world.store.networks())
