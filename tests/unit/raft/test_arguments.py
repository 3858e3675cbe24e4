"""Settings, commands and configurations that the Raft core refuses, and those at its limits."""

import msgpack
import pytest

from pyswarm.errors import ContractViolation, InvalidArgument
from pyswarm.raft import AddMember, Configuration, Member, RaftConfig, Replica, Rng, UpdateMember
from pyswarm.raft.config import ENTRY_BYTES_MAX
from pyswarm.raft.configuration import CONTEXT_BYTES_MAX, decode_configuration
from support.lone_replica import follower, leader

LONGEST = bytes(CONTEXT_BYTES_MAX)


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda: RaftConfig(id="1"), "must be a number"),
        (lambda: Configuration((1, 2), 3), "a Member"),
        (lambda: Replica({"id": 1}, Rng(1)), "a RaftConfig"),
        (lambda: Replica(RaftConfig(id=1), 1), "Rng"),
        (lambda: Replica(RaftConfig(id=1), Rng(1), bootstrap=[1]), "a Configuration"),
        (lambda: follower().step(b"encoded"), "a Message"),
        (lambda: leader().propose("text"), "must be bytes"),
        (lambda: leader().propose(bytes(ENTRY_BYTES_MAX + 1)), "is over"),
    ],
)
def test_a_wrong_argument_is_named(call, error):
    with pytest.raises(InvalidArgument, match=error):
        call()


@pytest.mark.parametrize("change", [AddMember, lambda context: UpdateMember(2, context)])
def test_a_long_context_is_refused_before_it_enters_the_log(change):
    member = leader()
    with pytest.raises(InvalidArgument, match="context"):
        member.propose_membership(change(LONGEST + b"x"))
    assert member.propose_membership(change(LONGEST)) == 3


@pytest.mark.parametrize(
    "form",
    [
        7,
        [1, "3", 0, []],
        [1, 3, -1, []],
        [1, 3, 0, 7],
        [1, 3, 0, [7]],
        [1, 3, 0, [[1, True]]],
        [1, 3, 0, [[True, True, b""]]],
        [1, 3, 0, [[1, True, "text"]]],
        [1, 3, 0, [[1, True, LONGEST + b"x"]]],
        [1, 3, 0, [[0, True, b""]]],
        [1, 3, 0, [[3, True, b""]]],  # an id that was never assigned
        [1, 3, 0, [[1, True, b""], [1, True, b""]]],  # two votes for one member
    ],
)
def test_a_malformed_configuration_is_refused(form):
    with pytest.raises(InvalidArgument):
        decode_configuration(msgpack.packb(form))


@pytest.mark.parametrize("ids", [(1, 1, 2), (2, 1)])
def test_a_configuration_refuses_members_that_are_repeated_or_out_of_order(ids):
    with pytest.raises(ContractViolation, match="distinct and in order"):
        Configuration(tuple(map(Member, ids)), 3)
