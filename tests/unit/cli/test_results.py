"""Every result can be printed, as lines and as JSON."""

import json
from datetime import date

import pytest

from pyswarm.cli.results import result_lines, result_row


@pytest.mark.parametrize(
    ("result", "lines", "row"),
    [
        (b"a\nb\n", ["7: a", "7: b"], {"result": "a\nb\n"}),
        (b"", ["7: "], {"result": ""}),
        (b"\xff", ["7: b'\\xff'"], {"result": "/w==", "encoding": "base64"}),
        ({"rows": (1,)}, ["7: {'rows': (1,)}"], {"result": {"rows": [1]}}),
        (date(2027, 1, 2), ["7: datetime.date(2027, 1, 2)"], {"result": "2027-01-02"}),
    ],
)
def test_a_result_is_printed(result, lines, row):
    assert result_lines(7, result) == lines
    assert result_row(7, result) == {"index": 7, **row}


@pytest.mark.parametrize("result", [{(1, 2): b"\xff"}, [float("nan")], {1: 1, "1": 2}, 2**70, {3}])
def test_a_row_is_strict_json(result):
    assert json.loads(json.dumps(result_row(0, result), allow_nan=False))["index"] == 0
