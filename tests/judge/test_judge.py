"""The judge finds nothing in a few histories. ``.ci/run release`` tries new ones."""

import pytest

from judge.findings import STATED_LIMITS
from judge.running import history_of, run


def check(mode, history):
    found = run(mode, history).found
    assert not found.keys() - STATED_LIMITS, "\n".join(found.values())


@pytest.mark.parametrize("offset", range(1, 8))
@pytest.mark.seeds("seed", range(6), others=pytest.mark.release)
def test_a_scheduler_alone_keeps_the_rules(seed, offset):
    check("standalone", history_of("standalone", 8 * seed + offset))


@pytest.mark.long
@pytest.mark.seeds("seed", range(4), others=pytest.mark.release)
def test_a_swarm_keeps_the_rules(seed):
    check("swarm", history_of("swarm", seed))
