"""Recorded errors for services, tasks, nodes, secrets, configs and networks, replayed in memory.

tests/recorded/test_errors.py replays them over sockets, which is slower.
"""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from golden.differences import DIFFERENCES, Difference
from pyswarm._core.docker_api.host_operations import (
    NEVER_JOINED,
    WORKER,
    HostState,
    HostStatus,
    NoManager,
    SwarmLocked,
)
from pyswarm._core.docker_api.local import AttachedNetworks
from pyswarm._core.node.manager import NO_LEADER
from pyswarm.errors import Unavailable
from pyswarm.model import Node
from recorded import replay
from recorded.replay import RECORDS, Replay, problems
from support.control_harness import ControlHarness
from unit._core.docker_api.in_memory_api import SELF, InMemoryApi

PATHS = ("/services", "/tasks", "/nodes", "/secrets", "/configs", "/networks")
PATH = re.compile(r"/v1\.41(/\w+)")
NODES = {  # recorded id → whether it was a manager
    SELF: True,
    "rtdmdqo32hhvybbws9umebxkt": True,
    "7pb7e42o6atc5np8gtz6y7el7": True,
    "63c9tkm17tc4k25lmuajigeo6": True,
    "wc0hq2zot5uk2zxgwqup6xbty": False,
}


def records(*states: str) -> list[Any]:
    """Return the records about objects. Logs are excluded, because streams need a running node."""
    found = []
    for one in replay.records(*states):
        path = PATH.match(one["path"])
        if path is not None and path[1] in PATHS and "/logs" not in one["path"]:
            found.append(one)
    return found


def asking(api: InMemoryApi) -> replay.Ask:
    def ask(method: str, target: str, body: Any) -> tuple[int, Any]:
        answer = api.request(method, target, body)
        return answer.status, json.loads(answer.body) if answer.body else ""

    return ask


def test_errors_on_a_manager_match_the_recording() -> None:
    desk = ControlHarness()
    for number, (node, is_manager) in enumerate(NODES.items(), 1):
        desk.node(node, manager=number if is_manager else 0)
    wanted = records("leader of healthy swarm", "node-4 is a ready worker", "single manager")
    assert len(wanted) > 150
    found = Replay(asking(InMemoryApi(desk)))
    found.prepare()
    assert problems(wanted, found.answer) == []


@pytest.mark.parametrize(
    ("state", "refusal"),
    [
        ("node is not part of a swarm", NoManager(NEVER_JOINED)),
        ("worker of healthy swarm", NoManager(WORKER)),
        ("locked manager", SwarmLocked()),
        ("1 of 3 managers alive", Unavailable(NO_LEADER, details={"managers": 3})),
    ],
)
def test_errors_without_a_manager_match_the_recording(state: str, refusal: Any) -> None:
    api = InMemoryApi(refusal=refusal)
    api.status = HostStatus(
        state=HostState.ACTIVE if "worker" in state else HostState.INACTIVE, node_id=SELF
    )

    node = api.desk.store.node(SELF) or Node(SELF)
    api.attached_networks = AttachedNetworks(node, tuple(api.desk.store.networks()))
    ask = asking(api)
    wanted = records(state)
    assert wanted
    assert problems(wanted, lambda one: ask(one["method"], one["path"], one["body"])) == []


@pytest.mark.parametrize("one", DIFFERENCES, ids=lambda one: one.case)
def test_every_known_difference_matches_a_recorded_case(one: Difference) -> None:
    cases = [json.loads(line)["case"] for line in RECORDS.read_text().splitlines()]
    assert any(re.fullmatch(one.case, case) for case in cases)
    assert one.reason
