"""A node's overlay network rules depend only on the current state, not on its history."""

from __future__ import annotations

from typing import Any

import attrs
import pytest
from hypothesis import example, given, strategies as st

from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.dispatch import Dispatcher
from pyswarm._core.network import NetworksView, difference, overlay_rules
from pyswarm._core.network.overlay import Neighbour, OwnAddress, Rule, Rules, Segment
from pyswarm._core.store import Store
from pyswarm.model import (
    Endpoint,
    IPAMConfig,
    Network,
    NetworkAttachment,
    NetworkAttachmentConfig,
    NetworkSpec,
    Node,
    NodeDescription,
    Service,
    ServiceSpec,
    Swarm,
    Task,
    TaskSpec,
    TaskState,
    VirtualIP,
)
from pyswarm.model.encoding.formats import introduced
from pyswarm.model.objects import VXLAN_OPTION, SealingKey
from pyswarm.model.session import OVERLAY_LABEL, TUNNEL_LABEL, Assignments

pytestmark = pytest.mark.long

NODES, NETWORKS, TASKS, SERVICES = ("n1", "n2", "n3"), ("a", "b"), range(6), ("web", "db")
WHY = Reason("test")

steps = st.one_of(
    st.tuples(
        st.just("task"),
        st.sampled_from(TASKS),
        st.sampled_from(NODES),
        st.sampled_from([TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED]),
        st.sets(st.sampled_from(NETWORKS)).map(sorted),
        st.sampled_from(SERVICES),
    ),
    st.tuples(st.just("no task"), st.sampled_from(TASKS)),
    st.tuples(st.just("service"), st.sampled_from(SERVICES), st.sampled_from(["", "10.0.0.9"])),
    st.tuples(st.just("no service"), st.sampled_from(SERVICES)),
    st.tuples(st.just("node"), st.sampled_from(NODES), st.integers(1, 3), st.booleans()),
    st.tuples(st.just("session"), st.sampled_from(NODES)),
    st.tuples(st.just("secret"), st.integers(1, 3)),
)


class Leader:
    """A store and its nodes' sessions, with each node's view and kernel rules."""

    def __init__(self) -> None:
        self.store = Store()
        self.write(Swarm("swarm", sealing_keys=(SealingKey(1, b"key"),)))
        for number, id in enumerate(NETWORKS):
            subnet = IPAMConfig(f"10.0.{number}.0/24")
            state = {VXLAN_OPTION: str(4097 + number)}
            spec = NetworkSpec(id, driver_options={"encrypted": ""} if id == "b" else {})
            self.write(Network(id, spec, ipam=(subnet,), driver_state=state))
        for id in NODES:
            self.write(described(id, 1, True))
        self.dispatcher = Dispatcher(self.store, 0.0, Rng(1), period=5.0)
        self.views = {id: NetworksView() for id in NODES}
        self.rules: dict[str, dict[Any, tuple[Rule, ...]]] = {id: {} for id in NODES}
        self.kernels: dict[str, dict[Rule, None]] = {id: {} for id in NODES}
        for id in NODES:
            self.open(id)

    def write(self, *objects: Any, without: tuple[tuple[str, str], ...] = ()) -> Any:
        tx = self.store.begin(self.store.version + 1, 0.0)
        for one in objects:
            kind = type(one).__name__.lower()
            tx.create(one, WHY) if tx.get(kind, one.id) is None else tx.update(one, WHY)
        for kind, id in without:
            if tx.get(kind, id) is not None:
                tx.delete(kind, id, WHY)
        return self.store.install(tx)

    def commit(self, *objects: Any, without: tuple[tuple[str, str], ...] = ()) -> None:
        changes = list(self.write(*objects, without=without).changes)
        for id in NODES:  # as the allocator does, in the same commit or soon after
            node = self.store.node(id)
            assert node is not None
            live = [one for one in self.store.tasks_of_node(id) if one.state <= TaskState.RUNNING]
            used = sorted({one.network_id for task in live for one in task.networks})
            attachments = tuple(
                NetworkAttachment(name, (f"10.0.{NETWORKS.index(name)}.10{id[1]}/24",))
                for name in used
            )
            if node.attachments != attachments:
                changes += self.write(attrs.evolve(node, attachments=attachments)).changes
        self.dispatcher.committed(changes, self.store, (), 0.0)
        self.hear()

    def open(self, id: str) -> None:
        node = self.store.node(id)
        assert node is not None
        self.dispatcher.opened(node, node.addr, self.store, (), 0.0)
        self.hear()

    def hear(self) -> None:
        for one in self.dispatcher.take():
            if isinstance(one.message, Assignments):
                view, id = self.views[one.node_id], one.node_id
                touched = view.learn(one.message.networks, full=one.message.full)
                self.apply(id, overlay_rules(view, id, touched))

    def apply(self, id: str, wanted: Rules) -> None:
        """Apply rules like a kernel, where deleting a segment also deletes the rules on it."""
        gone, new = difference(self.rules[id], wanted)
        self.rules[id].update(wanted)
        there = self.kernels[id]
        for rule in gone:
            there.pop(rule, None)
            if isinstance(rule, Segment):
                for one in [one for one in there if belongs(one, rule)]:
                    del there[one]
        for rule in new:
            segments = [one for one in there if isinstance(one, Segment)]
            if not isinstance(rule, OwnAddress | Neighbour) or any(
                belongs(rule, one) for one in segments
            ):
                there[rule] = None


def belongs(rule: Rule, segment: Segment) -> bool:
    return isinstance(rule, OwnAddress | Neighbour) and rule.network_id == segment.network_id


def described(id: str, host: int, carries: bool) -> Node:
    labels = {OVERLAY_LABEL: "1", TUNNEL_LABEL: f"{id} {host}"} if carries else {}
    description = introduced(NodeDescription(id, engine_labels=labels))
    return Node(id, addr=f"192.168.{host}.{id[1]}:2377", description=description)


def step(leader: Leader, what: str, *said: Any) -> None:
    match what, *said:
        case "task", number, node, state, networks, service:
            found = tuple(
                NetworkAttachment(name, (f"10.0.{NETWORKS.index(name)}.{number + 20}/24",))
                for name in networks
            )
            task = Task(
                f"t{number}", service, TaskSpec(), node_id=node, state=state, networks=found
            )
            leader.commit(task)
        case "service", name, address:
            spec = ServiceSpec(name, TaskSpec(networks=(NetworkAttachmentConfig("a"),)))
            vips = (VirtualIP("a", f"{address}/24"),) if address else ()
            endpoint = Endpoint(virtual_ips=vips)
            # An address has one holder at a time: another one loses it in the same commit.
            others = [one for one in leader.store.services() if one.id != name]
            bare = [attrs.evolve(one, endpoint=Endpoint()) for one in others if address]
            leader.commit(*bare, Service(name, spec, endpoint=endpoint))
        case "node", id, host, carries:
            old = leader.store.node(id)
            assert old is not None
            new = described(id, host, carries)
            leader.commit(attrs.evolve(old, addr=new.addr, description=new.description))
        case "session", id:
            leader.open(id)
        case "secret", number:
            leader.commit(attrs.evolve(leader.store.swarm, network_key_clock=number))
        case gone, id:
            kind = gone.removeprefix("no ")
            leader.commit(without=((kind, f"t{id}" if kind == "task" else id),))


@example(
    [
        ("task", 1, "n1", TaskState.RUNNING, ["a"], "web"),
        ("node", "n1", 1, False),  # as a node that has just started
        ("service", "web", "10.0.0.9"),
        ("node", "n1", 1, True),
    ]
)
@example(
    [
        ("task", 0, "n1", TaskState.RUNNING, ["a"], "web"),
        ("service", "web", "10.0.0.9"),
        ("service", "db", "10.0.0.9"),  # the address passes from one service to the other
        ("service", "web", ""),
    ]
)
@given(st.lists(steps, max_size=20))
def test_overlay_rules_depend_only_on_the_current_state(history: list[Any]) -> None:
    leader = Leader()
    for one in history:
        step(leader, *one)
    for id in NODES:
        there = list(leader.kernels[id])
        fresh = NetworksView()
        leader.views[id] = fresh
        leader.rules[id], leader.kernels[id] = {}, {}
        leader.open(id)
        assert sorted(map(repr, there)) == sorted(map(repr, leader.kernels[id]))
