"""The simulators find the bugs in the rules by which replicas keep their swarm alive."""

import pytest

from campaigns.planted import REPLICA_BUGS, check

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", REPLICA_BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    check(name)
