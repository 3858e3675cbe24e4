"""The parts accept the natural form of an argument, or refuse it at the call."""

import random
from ipaddress import ip_address, ip_network

import pytest

from pyswarm import service_spec
from pyswarm.ca import (
    JoinToken,
    RootCA,
    create_csr,
    create_key,
    lock_key,
    renewal_time,
    role_of_token,
    unlock_key,
)
from pyswarm.errors import InvalidArgument, PortInUse
from pyswarm.ipam import AddressPool, PortAllocator, Subnet, VxlanIds
from pyswarm.model import Identity, Role, Task, TaskState
from pyswarm.raft import Configuration, RaftConfig, Replica, Rng
from pyswarm.scheduler import Scheduler, explain, plan
from pyswarm.secretstore import Sealer, SecretStore
from pyswarm.testing.placement import node, service


def scheduled(replicas, **keys):
    """Return which tasks a scheduler places on one node, if it never learns of their service."""
    scheduler, spec = Scheduler(), service_spec("db", image="db", reserve_cpu=1, **keys)
    scheduler.upsert_node(node("a", cpus=2, labels={"zone": "a"}))
    fields = {"service_labels": spec.labels, "state": TaskState.PENDING, "spec_version": 1}
    for slot in range(1, replicas + 1):
        scheduler.upsert_task(Task(f"db.{slot}", "db", spec.task, slot=slot, **fields))
    return [decision.placed for decision in scheduler.schedule(now=0)]


def test_a_scheduler_applies_the_policies_in_the_labels_of_its_tasks():
    assert scheduled(3) == [True, True, False]
    assert scheduled(3, max_replicas_per={"zone": 1}) == [True, False, False]
    assert scheduled(3, gang=True) == [False] * 3
    with pytest.raises(InvalidArgument, match="sticky"):
        scheduled(1, sticky=True)


def test_natural_forms_are_accepted():
    assert Identity("node", "worker", "swarm").role is Role.WORKER
    assert AddressPool("10.1.0.0/16").allocate() == "10.1.0.0/24"
    pool = AddressPool(ip_network("10.1.0.0/16"))
    assert pool.allocate(ip_network("10.1.7.0/24")) == "10.1.7.0/24"
    subnet = Subnet(ip_network("10.1.7.0/24"), gateway=ip_address("10.1.7.9"))
    assert (subnet.gateway, subnet.allocate(ip_address("10.1.7.5"))) == ("10.1.7.9", "10.1.7.5")
    ports = PortAllocator()
    ports.allocate("tcp", 80, holder="web")
    with pytest.raises(PortInUse, match="web"):
        PortAllocator.load(ports.dump()).allocate("tcp", 80, holder="other")
    assert plan(node("a"), service("web"), filters=lambda node, group: True).counts("web") == {
        "a": 1
    }


def test_strings_are_accepted_for_secrets_passphrases_and_pem():
    store = SecretStore()
    store.create("password", "größe")
    store.grant("password", "web")
    assert store.open("password", "web") == "größe".encode()
    root, key = RootCA.create(1e9), create_key()
    assert unlock_key(lock_key(key.decode(), "phrase"), "phrase") == key
    identity = Identity("node", "manager", "swarm")
    certificate = root.sign(create_csr(key).decode(), identity, 1e9, hosts=ip_address("10.1.7.5"))
    assert root.verify(certificate.decode(), 1e9).identity == identity


@pytest.mark.parametrize(
    "call",
    [
        lambda: Identity("node", "boss", "swarm"),
        lambda: RootCA.create("today"),
        lambda: JoinToken.parse(b"SWMTKN"),
        lambda: SecretStore().create("password", 1234),
        lambda: SecretStore().create("password", b"x", labels=["a=b"]),
        lambda: RaftConfig(id="1"),
        lambda: AddressPool([10]),
        lambda: AddressPool(subnet_size="24"),
        lambda: Subnet(None),
        lambda: Subnet("10.0.0.0/24").release(5),
        lambda: PortAllocator().allocate("tcp", "80", holder="web"),
        lambda: PortAllocator().allocate("tcp", 80, holder=None),
        lambda: VxlanIds().allocate("4097"),
        lambda: Scheduler().upsert_node({"name": "a"}),
        lambda: Scheduler().upsert_task(service("web")),
        lambda: Scheduler().remove_node(node("a")),
        lambda: Scheduler().schedule("now"),
        lambda: plan([node("a")], ["web"]),
        lambda: Scheduler().schedule(0, limit=None),
        lambda: explain(Scheduler(), "web.1"),
        lambda: RootCA.create(1e9).rotate(1e9, to=b"PEM"),
        lambda: role_of_token("token", manager="token", worker="token"),
        lambda: VxlanIds().search_after("4097"),
        lambda: SecretStore(bytes(32)),
        lambda: SecretStore().revoke("password", ["web"]),
        lambda: Sealer(bytes(31)),
        lambda: Sealer().seal(b"x", purpose=b"backup"),
        lambda: Replica(RaftConfig(id=1), 1),
        lambda: Configuration([1, 2, 3]),
        lambda: Replica(RaftConfig(id=1), Rng(1)).step(b"encoded"),
        lambda: renewal_time(0, 3600, random.Random(1)),
    ],
)
def test_other_forms_are_refused(call):
    with pytest.raises(InvalidArgument, match="must be"):
        call()
