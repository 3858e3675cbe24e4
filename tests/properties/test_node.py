"""Three managers, a client that retries with the same request id, and faults at any moment.

The model is a dictionary. Each answered command has been applied exactly once, all managers have
the same state, and rebuilt reconcilers decide like the running ones.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings, strategies as st

from pyswarm.errors import AlreadyExists, NotFound, SwarmError, Unavailable
from pyswarm.model import Replicated, TaskState, replace, service_spec
from pyswarm.model.requests import CreateService, RemoveService, UpdateService
from support.stepped_cluster import SteppedCluster

pytestmark = pytest.mark.long

NAMES = ("a", "b", "c")
MANAGERS = ("m1", "m2", "m3")
TRIES_MAX = 200

commands = st.tuples(
    st.sampled_from(("create", "scale", "remove")),
    st.sampled_from(NAMES),
    st.integers(0, 4),
    st.sampled_from(MANAGERS),
)
faults = st.tuples(
    st.sampled_from(("nothing", "nothing", "cut leader", "crash leader", "lose answers", "hold")),
    st.integers(0, 12),
)


class Client:
    """Sends commands one at a time, and retries each until its outcome is known."""

    def __init__(self, cluster: SteppedCluster) -> None:
        self.cluster = cluster
        self.model: dict[str, int] = {}
        self._number = 0

    def do(self, verb: str, name: str, replicas: int, via: str, fault: str, after: int) -> None:
        self._number += 1
        request_id = f"command {self._number}"
        body = self._body(verb, name, replicas)
        if body is None:
            return
        token = self._send(via, body, request_id)
        for step in range(after):
            self._trouble(fault if step == after // 2 else "nothing")
            self.cluster.tick()
        self._expect(verb, name, replicas, self._outcome(token, via, body, request_id))

    def _body(self, verb: str, name: str, replicas: int) -> Any:
        spec = service_spec(name, image="web", replicas=replicas)
        if verb == "create":
            return CreateService(spec)
        self._mend()
        leader = self.cluster.settle()
        service = leader.store.by_name("service", name)
        if verb == "remove":
            return RemoveService(service.id if service is not None else "nothing")
        if service is None:
            return None
        changed = replace(service.spec, mode=Replicated(replicas))
        return UpdateService(service.id, service.version, changed)

    def _send(self, via: str, body: Any, request_id: str) -> int | None:
        if self.cluster[via].machine is None:
            return None
        return self.cluster.send(via, body, request_id)

    def _trouble(self, fault: str) -> None:
        cluster, leader = self.cluster, self.cluster.leader()
        if fault == "cut leader" and leader is not None:
            cluster.cut_off(leader.name)
        elif fault == "crash leader" and leader is not None:
            cluster.crash(leader.name)
        elif fault == "lose answers":
            cluster.is_lost = lambda packet: type(packet.message).__name__ == "ForwardReply"
        elif fault == "hold":
            for host in cluster.hosts.values():
                host.is_disk_held = True

    def _outcome(self, token: int | None, via: str, body: Any, request_id: str) -> Any:
        """End the faults, and retry a request until its outcome is known."""
        for attempt in range(TRIES_MAX):
            replies = self.cluster[via].replies
            if token is not None and token in replies:
                value, error = replies[token]
                if not isinstance(error, Unavailable):
                    return value if error is None else error
                token = None
            if token is None or attempt % 100 == 99:
                self._mend()
                via = MANAGERS[attempt % 3]
                token = self._send(via, body, request_id)
            self.cluster.tick()
        raise AssertionError(f"no answer to {body}")

    def _mend(self) -> None:
        self.cluster.heal()
        for name in MANAGERS:
            if self.cluster[name].machine is None:
                self.cluster.start(name)

    def _expect(self, verb: str, name: str, replicas: int, outcome: Any) -> None:
        exists = name in self.model
        if verb == "create" and exists:
            assert isinstance(outcome, AlreadyExists)
        elif verb == "remove" and not exists:
            assert isinstance(outcome, NotFound)
        else:
            assert not isinstance(outcome, SwarmError), outcome
            if verb == "remove":
                del self.model[name]
            else:
                self.model[name] = replicas

    def finish(self) -> None:
        self._mend()
        leader = self.cluster.settle()
        held = {s.spec.name: s.spec.mode.replicas for s in leader.store.services()}
        assert held == self.model
        self.cluster.check()
        self.cluster.wait(45.0)
        leader = self.cluster.settle()
        for service in leader.store.services():
            tasks = leader.store.tasks_of_service(service.id)
            wanted = [one for one in tasks if one.desired_state <= TaskState.RUNNING]
            assert sorted(one.slot for one in wanted) == sorted({one.slot for one in wanted})
            assert len(wanted) == service.spec.mode.replicas
            assert all(one.state is TaskState.RUNNING for one in wanted)
        self.cluster.check()


@settings(max_examples=60)
@given(st.lists(st.tuples(commands, faults), max_size=6), st.integers(0, 3))
def test_each_command_happens_exactly_once(steps: list[Any], seed: int) -> None:
    client = Client(SteppedCluster.formed(3, seed=seed))
    for (verb, name, replicas, via), (fault, after) in steps:
        client.do(verb, name, replicas, via, fault, after)
    client.finish()


@settings(max_examples=30)
@given(
    st.lists(st.tuples(st.sampled_from(NAMES), st.integers(0, 5)), min_size=1, max_size=10),
    st.integers(0, 20),
)
def test_rebuilt_reconcilers_decide_the_same_after_any_turn(
    steps: list[tuple[str, int]], ticks: int
) -> None:
    """The comparison runs after every tick, while tasks are still starting."""
    cluster = SteppedCluster.formed(1, 2)
    for name, replicas in steps:
        service = cluster["m1"].store.by_name("service", name)
        if service is None:
            cluster.ask("m1", CreateService(service_spec(name, image="web", replicas=replicas)))
        elif not replicas:
            cluster.ask("m1", RemoveService(service.id))
        else:
            spec = replace(service.spec, mode=Replicated(replicas))
            cluster.ask("m1", UpdateService(service.id, service.version, spec))
        cluster.check()
        for _ in range(ticks):
            cluster.tick()
            cluster.check()
