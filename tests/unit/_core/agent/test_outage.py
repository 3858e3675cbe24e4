"""A node without a session reports the outage periodically, with a reason and a hint."""

from __future__ import annotations

from itertools import pairwise

from pyswarm._base.machine import Effect
from pyswarm._core.agent import (
    ManagersKnown,
    SessionFound,
    SessionLost,
    SessionMissing,
    Stop,
    Tick,
    ToManager,
)
from pyswarm.model.objects import Node
from pyswarm.model.session import OpenSession, SessionOpened, SessionRefused
from support.agent_harness import LEADER, OTHER, AgentHarness

TRUST = "TLS: certificate verify failed"


class Alone:
    """An agent whose calls all end the same way."""

    def __init__(self, reason: str = TRUST, untrusted: bool = True) -> None:
        self.world = AgentHarness()
        self.began = self.world.now
        self.reason, self.untrusted = reason, untrusted
        self.said: list[tuple[float, SessionMissing]] = []
        self.take(self.world.step(ManagersKnown((LEADER, OTHER))))

    def take(self, effects: list[Effect]) -> None:
        queue = list(effects)
        while queue:
            match queue.pop(0):
                case SessionMissing() as missing:
                    self.said.append((self.world.now - self.began, missing))
                case ToManager(manager, OpenSession()):
                    loss = SessionLost(manager.addr, self.reason, self.untrusted)
                    queue += self.world.step(loss)

    def run(self, seconds: float) -> None:
        end = self.world.now + seconds
        while (at := self.world.agent.wake_at()) is not None and at < end:
            self.world.now = max(at, self.world.now)
            self.take(self.world.step(Tick()))


def test_missing_session_is_reported_after_a_delay_with_back_off() -> None:
    alone = Alone()
    alone.run(29.0)
    assert alone.said == [] and alone.world.agent.missing is None
    alone.run(4 * 3600.0)
    times = [at for at, _ in alone.said]
    assert 30.0 <= times[0] < 45.0
    pauses = [later - at for at, later in pairwise(times)]
    doubled = [min(60.0 * 2**n, 3600.0) for n in range(len(pauses))]
    assert len(pauses) > 7
    assert all(due <= pause < due + 15.0 for pause, due in zip(pauses, doubled, strict=True))


def test_outage_report_lists_addresses_reason_and_hint() -> None:
    alone = Alone()
    alone.run(60.0)
    missing = alone.said[0][1]
    assert sorted(missing.addrs) == [LEADER.addr, OTHER.addr]
    assert missing.seconds >= 30.0
    assert missing.reason == TRUST and TRUST in str(missing) and LEADER.addr in str(missing)
    assert "join again with a new token" in missing.hint
    assert alone.world.agent.missing == missing


def test_connection_refused_does_not_suggest_rejoining() -> None:
    alone = Alone("Connection refused", untrusted=False)
    alone.run(60.0)
    missing = alone.said[0][1]
    assert missing.reason == "Connection refused"
    assert "join" not in missing.hint


def test_connection_awaiting_retry_keeps_its_last_failure_reason() -> None:
    alone = Alone()
    alone.run(5.0)
    alone.reason, alone.untrusted = "", False
    alone.run(60.0)
    assert alone.said[0][1].reason == TRUST


def test_unresponsive_managers_are_reported_as_a_timeout() -> None:
    world = AgentHarness()
    world.step(ManagersKnown((LEADER,)))
    while world.now < 160.0:
        at = world.agent.wake_at()
        assert at is not None
        world.now = at
        world.step(Tick())
    assert world.agent.missing is not None
    assert world.agent.missing.reason == "session initiation timed out"


def test_session_refusal_is_reported_as_the_outage_reason() -> None:
    world = AgentHarness()
    world.step(ManagersKnown((LEADER,)))
    world.now += 31.0
    world.say(SessionRefused("", "unavailable", "this manager does not lead"))
    assert world.agent.missing is not None
    assert world.agent.missing.reason == "this manager does not lead"


def test_opening_a_session_clears_the_outage() -> None:
    alone = Alone()
    alone.run(60.0)
    world = alone.world
    opened = SessionOpened("session-1", 5.0, Node("n1"), (LEADER,))
    while not (asked := world.agent.manager):
        at = world.agent.wake_at()
        assert at is not None
        world.now = at
        world.step(Tick())
    assert SessionFound(asked.addr) in world.say(opened, asked)
    assert world.agent.missing is None
    world.step(SessionLost(LEADER.addr))
    assert not any(isinstance(one, SessionFound) for one in world.say(opened, LEADER))


def test_stopping_node_reports_no_outage() -> None:
    alone = Alone()
    alone.world.step(Stop())
    alone.world.now += 100.0
    alone.take(alone.world.step(Tick()))
    assert alone.said == []
