"""The simulators find the bugs in the rules by which a swarm and its backup keep one history."""

import pytest

from campaigns.planted import HISTORY_BUGS, check

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", HISTORY_BUGS)
def test_a_planted_bug_is_found(name: str) -> None:
    check(name)
