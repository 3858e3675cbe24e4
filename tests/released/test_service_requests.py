"""The requests that change a service are encoded as 1.5's one class, ``UpdateService``."""

from __future__ import annotations

from typing import get_args

import msgpack
import pytest

from pyswarm._runtime.request_ids import RepeatableCall
from pyswarm.model import ServiceSpec, TaskSpec
from pyswarm.model.requests import (
    CancelRun,
    MarkAutoscaled,
    Request,
    ResumeUpdate,
    RollBackService,
    ScaleService,
    ServiceChange,
    SetReplicas,
    Together,
    UpdateService,
)
from pyswarm.model.wire import decode, encode, packed, unpacked

SPEC = ServiceSpec("web", TaskSpec())
DATA = encode(SPEC)
AFTER = (("db", "started"),)

FIELDS = [
    (UpdateService("s", 7, SPEC), {1: 7, 2: DATA}),
    (UpdateService("s", 7, SPEC, after=()), {1: 7, 2: DATA, 8: ()}),
    (UpdateService("s", 7, SPEC, AFTER, keeps_run=True), {1: 7, 2: DATA, 8: AFTER, 10: True}),
    (ScaleService("s", 7, SPEC, "load"), {1: 7, 2: DATA, 5: "load"}),
    (ScaleService("s", 7, SPEC, remove=("t",)), {1: 7, 2: DATA, 7: ("t",)}),
    (SetReplicas("s", 0, keeps_run=True), {1: 0, 10: True, 11: 0}),
    (SetReplicas("s", 2, "load", ("t",)), {1: 0, 5: "load", 7: ("t",), 11: 2}),
    (RollBackService("s", 7, last_good=True), {1: 7, 3: True, 9: True}),
    (RollBackService("s", 7, reason="failed"), {1: 7, 3: True, 5: "failed"}),
    (ResumeUpdate("s", 7), {1: 7, 4: True}),
    (CancelRun("s"), {1: 0, 12: True}),
    (MarkAutoscaled("s"), {1: 0, 6: True}),
]
WITH_IGNORED_FIELDS = [
    (SetReplicas("s", 2, "load"), {1: 7, 2: DATA, 5: "load", 11: 2}),
    (RollBackService("s", 7), {1: 7, 2: DATA, 3: True}),
    (CancelRun("s"), {1: 7, 12: True}),
]


def test_every_request_has_a_row() -> None:
    assert {type(body) for body, _ in FIELDS} == set(get_args(ServiceChange))


@pytest.mark.parametrize(("body", "fields"), FIELDS)
def test_a_request_is_sent_with_the_fields_of_1_5(body: ServiceChange, fields: dict) -> None:
    assert encode(Request("r", body))[1] == ["UpdateService", {0: "s", **fields}]


@pytest.mark.parametrize(("body", "fields"), FIELDS + WITH_IGNORED_FIELDS)
def test_a_request_of_1_5_is_read_as_its_mode(body: ServiceChange, fields: dict) -> None:
    assert decode(Request, {0: "r", 1: ["UpdateService", {0: "s", **fields}]}).body == body


def test_stored_steps_keep_their_bytes() -> None:
    stored = msgpack.packb(
        {
            0: [
                ["UpdateService", {0: "s", 1: 0, 2: DATA}],
                ["UpdateService", {0: "t", 1: 7, 3: True}],
            ]
        }
    )
    steps = Together((UpdateService("s", 0, SPEC), RollBackService("t", 7)))
    assert (unpacked(Together, stored), packed(steps)) == (steps, stored)


@pytest.mark.parametrize("body", [body for body, _ in FIELDS])
def test_a_repeated_call_derives_the_request_id_of_1_5(body: ServiceChange) -> None:
    """Otherwise a rollback that a client repeats at an upgraded manager would be applied twice."""
    assert RepeatableCall("call", None).request_id(body) == "c8e0a1315ba7463364471df5298beb76"
