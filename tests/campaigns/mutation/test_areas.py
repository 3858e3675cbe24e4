"""A pattern that matches nothing would leave its code or its tests out without notice."""

from campaigns.mutation.areas import AREAS
from support.documented import ROOT


def test_every_pattern_of_an_area_matches_a_file():
    patterns = [pattern for area in AREAS.values() for pattern in (*area.sources, *area.tests)]
    assert [pattern for pattern in patterns if not any(ROOT.glob(pattern))] == []
