"""A follower forwards the requests of one step in one message, and each has its own outcome."""

import attrs
import pytest

from pyswarm._base.machine import Caller
from pyswarm._core.node import Call, FromPeer
from pyswarm._core.node.base.calls import BATCH_BYTES_MAX
from pyswarm._core.node.base.inputs import CallBatch
from pyswarm._core.node.base.messages import ForwardBatch, ForwardReply, ForwardRequest
from pyswarm._runtime.tls import wire
from pyswarm.errors import AlreadyExists
from pyswarm.model.requests import CreateObject, RenewLock, Request
from support.stepped_cluster import SteppedCluster


def creation(name, payload=b"{}"):
    return CreateObject("Key", name, payload)


def send_together(cluster, *bodies):
    """Give requests to the follower m2 in one step, and return what it forwards."""
    calls = [Call(1000 + n, Request(f"id {n}", body)) for n, body in enumerate(bodies)]
    cluster.step("m2", CallBatch(tuple(calls)))
    kinds = ForwardBatch | ForwardRequest
    return [packet.message for packet in cluster.wire if isinstance(packet.message, kinds)]


def test_a_refused_request_does_not_affect_the_others_of_its_batch():
    cluster = SteppedCluster.formed(3)
    [batch] = send_together(cluster, creation("a"), creation("a"), creation("b"))
    assert len(batch.requests) == 3
    errors = [cluster.answer("m2", token)[1] for token in (1000, 1001, 1002)]
    assert [error and type(error) for error in errors] == [None, AlreadyExists, None]


def test_a_batch_is_limited_in_bytes():
    payload = b'"%s"' % (b"x" * (BATCH_BYTES_MAX // 3))
    sent = send_together(SteppedCluster.formed(3), *[creation(name, payload) for name in "abcd"])
    assert [len(batch.requests) for batch in sent] == [2, 2]


def test_a_renewal_does_not_wait_in_a_batch():
    sent = send_together(SteppedCluster.formed(3), RenewLock("lock"), creation("a"), creation("b"))
    assert [type(message) for message in sent] == [ForwardRequest, ForwardBatch]


def test_a_leader_of_the_previous_release_gets_no_batch():
    cluster = SteppedCluster.formed(3)
    cluster.store_in_format("m2", 12)
    sent = send_together(cluster, creation("a"), creation("b"))
    assert [type(message) for message in sent] == [ForwardRequest, ForwardRequest]


@pytest.mark.parametrize("deliveries", [1, 2])
def test_a_former_leader_refuses_each_request_of_a_batch_once(deliveries):
    cluster = SteppedCluster.formed(3)
    [batch] = send_together(cluster, creation("a"), creation("b"))
    cluster.wire.clear()
    for _ in range(deliveries):
        cluster.step("m3", FromPeer(cluster["m2"].identity, "m2", batch))
    replies = [one.message for one in cluster.wire if isinstance(one.message, ForwardReply)]
    assert [(reply.number, reply.error.outcome) for reply in replies] == [
        (one.number, "not_applied") for one in batch.requests
    ]


def test_a_batch_keeps_the_caller_of_each_request():
    first = Caller(user="first")
    callers = None, first, first, attrs.evolve(first, user="second"), None, first
    requests = [Request("id", creation("a"), caller=caller) for caller in callers]
    batch = ForwardBatch(tuple(ForwardRequest(*numbered) for numbered in enumerate(requests)))
    assert wire.decode(wire.encode(batch))[1] == batch
