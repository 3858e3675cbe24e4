"""Request routing: the leader answers, a follower forwards, or the error gives the reason."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from pyswarm._core.node import Barrier, Call, FromPeer
from pyswarm._core.node.base.config import FORWARDED
from pyswarm._core.node.base.inputs import CallBatch
from pyswarm._core.node.base.messages import ForwardReply, ForwardRequest, RaftPacket
from pyswarm._core.node.manager import NO_LEADER, READ_TIMEOUT_S
from pyswarm.errors import FailedPrecondition, PermissionDenied, SwarmError, Unavailable
from pyswarm.model import Identity, Role, service_spec
from pyswarm.model.requests import CreateService, LeaveNode, RemoveService
from pyswarm.model.rules.stored_texts import NOT_A_MANAGER
from support.limits import lower
from support.stepped_cluster import Packet, SteppedCluster, SteppedHost


def service(name: str) -> CreateService:
    return CreateService(service_spec(name, image="web"))


def sent(cluster: SteppedCluster, kind: type) -> list[Packet]:
    return [packet for packet in cluster.wire if isinstance(packet.message, kind)]


def assert_nobody_leads(error: SwarmError, reachable: int, managers: int) -> None:
    assert isinstance(error, Unavailable)
    assert str(error) == NO_LEADER
    assert error.outcome == "not_applied"
    assert error.details["reachable"] == reachable
    assert error.details["managers"] == managers
    assert f"{reachable} of {managers}" in error.hint


# -- forwarding


def test_a_follower_forwards_and_passes_the_answer_on() -> None:
    cluster = SteppedCluster.formed(3)
    made = cluster.ask("m3", service("web"))
    assert made == cluster["m1"].store.service(made.id)
    with pytest.raises(SwarmError) as caught:
        cluster.ask("m2", RemoveService("nope"))
    assert str(caught.value) == "service nope not found"


def test_a_follower_forwards_no_more_than_its_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    lower(monkeypatch, FORWARDED, 1)
    cluster = SteppedCluster.formed(3)
    cluster.send("m2", service("first"))
    with pytest.raises(Unavailable, match="limit of 1 requests that a follower") as caught:
        cluster.ask("m2", service("second"))
    assert caught.value.outcome == "not_applied"
    assert cluster.ask("m2", service("third")).spec.name == "third"


def test_a_request_is_forwarded_once() -> None:
    """A manager that does not lead (any more) refuses what was forwarded to it."""
    cluster = SteppedCluster.formed(3)
    identity = cluster["m2"].identity
    body = cluster.send("m2", service("web"))
    [packet] = sent(cluster, ForwardRequest)
    assert packet.to == "m1"
    cluster.wire.clear()
    cluster.step("m3", FromPeer(identity, "m2", packet.message))
    [reply] = sent(cluster, ForwardReply)
    assert reply.to == "m2"
    assert isinstance(reply.message.error, Unavailable)
    assert str(reply.message.error) == "raft: this manager is not the leader"
    assert body not in cluster["m2"].replies


def test_only_managers_may_forward_requests() -> None:
    cluster = SteppedCluster.formed(1, 1)
    request = ForwardRequest(1, _request(cluster["w1"]))
    cluster.step("m1", FromPeer(cluster["w1"].identity, "w1", request))
    cluster.pump()
    assert cluster["m1"].store.count("service") == 0
    assert cluster["m1"].events[-1].event == "peer.refused"


def test_nobody_else_may_answer_for_the_leader() -> None:
    cluster = SteppedCluster.formed(3, 1)
    cluster.is_held = lambda packet: isinstance(packet.message, ForwardRequest)
    token = cluster.send("m2", service("web"))
    [packet] = sent(cluster, ForwardRequest)
    forged = ForwardReply(packet.message.number, "forged", None)
    for liar in ("w1", "m3"):
        cluster.step("m2", FromPeer(cluster[liar].identity, liar, forged))
    assert token not in cluster["m2"].replies
    cluster.is_held = lambda packet: False
    assert cluster.answer("m2", token)[0].spec.name == "web"


def test_messages_from_non_members_are_ignored() -> None:
    cluster = SteppedCluster.formed(1)
    request = ForwardRequest(1, _request(cluster["m1"]))
    for identity in (None, Identity("x", Role.MANAGER, "another swarm")):
        cluster.step("m1", FromPeer(identity, "x", request))
    cluster.pump()
    assert cluster["m1"].store.count("service") == 0


def _request(host: SteppedHost):
    from pyswarm.model.requests import Request

    return Request("forwarded", service("web"), host.identity)


# -- workers


@pytest.mark.parametrize("ask", [lambda b: b.send("w1", service("web")), lambda b: b.read("w1")])
def test_worker_rejects_control_requests(ask: Callable[[SteppedCluster], int]) -> None:
    cluster = SteppedCluster.formed(1, 1)
    error = cluster.error("w1", ask(cluster))
    assert isinstance(error, FailedPrecondition)
    assert str(error) == NOT_A_MANAGER
    with pytest.raises(FailedPrecondition):
        _ = cluster["w1"].store


def test_worker_requests_through_a_manager_are_authorized() -> None:
    from pyswarm._core.node import Call
    from pyswarm.model.requests import Request

    cluster = SteppedCluster.formed(1, 2)
    identity = cluster["w1"].identity
    cluster.step("m1", Call(900, Request("a", service("web"), identity)))
    assert isinstance(cluster.error("m1", 900), PermissionDenied)
    cluster.step("m1", Call(901, Request("b", LeaveNode(cluster["w2"].node.node_id), identity)))
    assert isinstance(cluster.error("m1", 901), PermissionDenied)
    cluster.step("m1", Call(902, Request("c", LeaveNode(cluster["w1"].node.node_id), identity)))
    assert cluster.answer("m1", 902)[1] is None


# -- no leader


def test_request_without_a_leader_fails_at_once_with_the_reason() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m1")
    cluster.crash("m2")
    cluster.wait(8.0)
    for token in (cluster.send("m3", service("web")), cluster.read("m3")):
        assert token in cluster["m3"].replies, "at once"
        assert_nobody_leads(cluster.error("m3", token), 1, 3)


def test_no_leader_error_during_an_election_counts_reachable_managers() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m1")
    cluster.is_lost = lambda packet: (
        isinstance(packet.message, RaftPacket)
        and type(packet.message.message).__name__ == "VoteReply"
    )
    cluster.wait(6.0)
    assert_nobody_leads(cluster.error("m3", cluster.send("m3", service("web"))), 2, 3)
    cluster.is_lost = lambda packet: False
    assert cluster.ask(cluster.new_leader(besides="").name, service("web"))


def test_a_leader_without_a_quorum_steps_down_and_says_so() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m2")
    cluster.crash("m3")
    token = cluster.send("m1", service("web"))
    error = cluster.error("m1", token)
    assert isinstance(error, Unavailable)
    assert error.outcome == "unknown"
    cluster.wait(6.0)
    assert_nobody_leads(cluster.error("m1", cluster.send("m1", service("web"))), 1, 3)
    cluster.start("m2")
    cluster.settle()
    assert cluster.ask("m2", service("other"))


def test_a_forwarded_request_ends_when_nobody_answers() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.is_lost = lambda packet: isinstance(packet.message, ForwardRequest)
    token = cluster.send("m2", service("web"))
    error = cluster.error("m2", token)
    assert isinstance(error, Unavailable)
    assert (str(error), error.outcome) == ("the leader did not answer in time", "unknown")


def test_a_callers_deadline_is_kept() -> None:
    from pyswarm.model.requests import Request

    cluster = SteppedCluster.formed(3)
    cluster.is_lost = lambda packet: isinstance(packet.message, ForwardRequest)
    token = cluster.call(
        "m2", Request("r", service("web"), cluster["m2"].identity), deadline=cluster.now + 0.5
    )
    before = cluster.now
    cluster.error("m2", token)
    assert cluster.now - before < 1.0


# -- reads


@pytest.mark.parametrize("name", ["m1", "m2"])
def test_a_read_sees_what_was_settled_before_it(name: str) -> None:
    cluster = SteppedCluster.formed(3)
    for number in range(3):
        made = cluster.ask("m3", service(f"s{number}"))
        value, error = cluster.answer(name, cluster.read(name))
        assert (value, error) == (None, None)
        assert cluster[name].store.service(made.id) is not None


def test_a_deposed_leader_never_answers_a_stale_read() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.cut_off("m1")
    token = cluster.read("m1")
    cluster.pump()
    assert token not in cluster["m1"].replies, "it cannot prove that it leads"
    new = cluster.new_leader(besides="m1")
    cluster.ask(new.name, service("web"))
    assert isinstance(cluster.error("m1", token), Unavailable)
    assert cluster["m1"].store.count("service") == 0
    cluster.heal()
    cluster.settle()
    assert cluster.answer("m1", cluster.read("m1"))[1] is None
    assert cluster["m1"].store.count("service") == 1


def test_unconfirmed_read_times_out() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.is_lost = lambda packet: (
        type(getattr(packet.message, "message", None)).__name__
        in (
            "ReadRequest",
            "ReadReply",
        )
    )
    before = cluster.now
    token = cluster.read("m2")
    cluster.wait(1.0)
    assert token not in cluster["m2"].replies
    assert isinstance(cluster.error("m2", token), Unavailable)
    assert READ_TIMEOUT_S <= cluster.now - before <= READ_TIMEOUT_S + 1.0


def test_a_lost_read_is_asked_again() -> None:
    cluster = SteppedCluster.formed(3)
    lost: list[Packet] = []

    def first(packet: Packet) -> bool:
        name = type(getattr(packet.message, "message", None)).__name__
        if name == "ReadRequest" and not lost:
            lost.append(packet)
            return True
        return False

    cluster.is_lost = first
    assert cluster.answer("m2", cluster.read("m2"), 2.0)[1] is None
    assert lost


@pytest.mark.parametrize("name", ["m1", "m2"])
def test_reads_that_arrive_together_share_one_read_index(name: str) -> None:
    cluster = SteppedCluster.formed(3)
    tokens = range(1000, 1010)
    cluster.step(name, CallBatch(tuple(Call(token, Barrier()) for token in tokens)))
    assert len(cluster.wire) == (2 if name == "m1" else 1)
    assert not cluster[name].replies.keys() & tokens
    cluster.pump()
    assert [cluster[name].replies[token] for token in tokens] == [(None, None)] * 10


def test_closing_a_manager_fails_a_read_that_has_not_begun() -> None:
    cluster = SteppedCluster.formed(1)
    manager, errors = cluster["m1"].node.manager, []
    manager.read(errors.append, cluster.now)
    manager.close()
    assert [type(error) for error in errors] == [Unavailable]
