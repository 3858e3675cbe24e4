"""Random faults find the bugs of ``campaigns.application_bugs``, and spare the correct versions."""

import pytest

from campaigns.application_bugs import APPLICATIONS, violation

pytestmark = [pytest.mark.release, pytest.mark.computes]


@pytest.mark.parametrize("name", APPLICATIONS)
def test_a_bug_is_found_and_its_correct_version_passes(name):
    seed = next((seed for seed in range(20) if violation(name, seed, has_bug=True)), None)
    assert seed is not None
    assert violation(name, seed, has_bug=False, seconds=25) is None
