"""Which answers of a custom IPAM driver are accepted, and what a network gets from them."""

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.ipam import SubnetRequest
from pyswarm.ipam.driver import granted_subnets
from pyswarm.model import IPAMConfig

A, B = "10.1.0.0/24", "10.2.0.0/24"
USERS, DRIVERS = IPAMConfig(A, gateway="10.1.0.7"), IPAMConfig(A, gateway="10.1.0.9")


@pytest.mark.parametrize(
    ("requested", "answer", "expected"),
    [
        ((), [A, B], (IPAMConfig(A), IPAMConfig(B))),
        ((), (DRIVERS,), (DRIVERS,)),
        ((IPAMConfig(),), [A], (IPAMConfig(A),)),
        ((USERS,), [B, A], (IPAMConfig(B), USERS)),
        ((USERS,), [DRIVERS], (DRIVERS,)),
    ],
)
def test_the_settings_of_the_user_apply_unless_the_driver_gives_any(requested, answer, expected):
    assert granted_subnets(answer, SubnetRequest("id", "net", requested=requested)) == expected


@pytest.mark.parametrize("answer", [None, A, [], [A, 7], [IPAMConfig()]])
def test_an_answer_must_be_a_list_of_subnets(answer):
    with pytest.raises(InvalidArgument):
        granted_subnets(answer, SubnetRequest("id", "net"))


def test_an_answer_must_include_the_requested_subnets():
    with pytest.raises(InvalidArgument, match=A):
        granted_subnets([B], SubnetRequest("id", "net", requested=(USERS,)))
