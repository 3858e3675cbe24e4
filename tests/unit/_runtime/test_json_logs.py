"""Events are logged as JSON, one per line."""

from __future__ import annotations

import json
import logging

from pyswarm._io.observe import JsonFormatter, log_event


def test_fields_keep_their_names_and_values(caplog) -> None:
    with caplog.at_level(logging.INFO, "pyswarm.node"):
        log_event("node-1", "session.found", "info", {"addr": "10.0.0.1:2377", "level": 3})
        logging.getLogger("pyswarm.node").error("two\nlines")
    event, plain = (json.loads(JsonFormatter().format(one)) for one in caplog.records)
    assert event.pop("time").endswith("+00:00")
    assert event == {
        "level": "info",
        "logger": "pyswarm.node",
        "event": "session.found",
        "node": "node-1",
        "addr": "10.0.0.1:2377",
        "level_": 3,
    }
    assert plain["message"] == "two\nlines"


def test_a_time_is_a_date_in_the_text_and_a_number_in_the_fields(caplog) -> None:
    log_event("node-1", "backup.restored", "warning", {"time": 1_700_000_000.25})
    (record,) = caplog.records
    assert record.getMessage().endswith("time=2023-11-14T22:13:20+00:00")
    assert record.fields == {"time": 1_700_000_000.25}
