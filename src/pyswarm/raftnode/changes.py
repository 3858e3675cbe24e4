"""Membership changes, which a follower forwards to its leader.

An *idempotent* change succeeds without a log entry if the configuration already is what it asks
for. It can therefore be retried when a leader is lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import attrs
import trio

from pyswarm._io.failures.outcomes import with_unknown_outcome
from pyswarm._io.loops.waiter import Waiter, checked_timeout
from pyswarm.errors import SwarmError, Unavailable, from_wire
from pyswarm.raft import (
    AddMember,
    Configuration,
    DemoteMember,
    MembershipChange,
    PromoteMember,
    RemoveMember,
    Replica,
    Role,
    UpdateMember,
)
from pyswarm.raft.configuration import decode_configuration, encode_configuration
from pyswarm.raftnode.addresses import check_change
from pyswarm.raftnode.calls import POLL_SECONDS, RETRY_SECONDS, new_request_number, timeout_error
from pyswarm.raftnode.peers import Frame, Peers

KINDS: dict[str, type[MembershipChange]] = {
    "add": AddMember,
    "promote": PromoteMember,
    "demote": DemoteMember,
    "remove": RemoveMember,
    "update": UpdateMember,
}
REPEAT_SECONDS = 0.25  # the interval at which a forwarded change is sent until it is answered
ANSWERS_MAX = 256  # the number of answers that a leader keeps for repeated requests


class Attempt(NamedTuple):
    """One attempt at a change."""

    change: MembershipChange
    is_idempotent: bool
    catch_up_seconds: float  # how long a promotion waits for the learner
    seconds: float  # how long the caller waits in total


def is_in_effect(change: MembershipChange, configuration: Configuration) -> bool:
    """Return whether ``configuration`` is what ``change`` asks for."""
    if isinstance(change, AddMember):
        return any(member.context == change.context for member in configuration.members)
    if isinstance(change, RemoveMember):
        return configuration.was_removed(change.id)
    if (member := configuration.get(change.id)) is None:
        return False
    if isinstance(change, UpdateMember):
        return member.context == change.context
    return member.voter == isinstance(change, PromoteMember)


@attrs.define(eq=False)
class MembershipChanges:
    """Makes the changes of this member's callers, and on a leader those of its followers."""

    _replica: Replica
    _peers: Peers
    _notify: Callable[[], None]
    _retry: Callable[[float, Callable[[], Awaitable[Configuration]]], Awaitable[Configuration]]
    _wait_applied: Callable[[int, int], Awaitable[Configuration]]
    _read: Callable[[], Awaitable[None]]
    waiting: dict[int, Waiter] = attrs.Factory(dict)  # by request number
    _answers: dict[int, tuple[object, ...] | None] = attrs.Factory(dict)  # None: in progress

    async def make(
        self, change: MembershipChange, timeout: float, *, is_idempotent: bool
    ) -> Configuration:
        """See ``RaftNode.change``."""
        replica, began, may_be_applied = self._replica, trio.current_time(), False
        check_change(change, replica.configuration)
        # A promotion may take `timeout` to wait for the learner, and as long again to commit.
        is_promotion = isinstance(change, PromoteMember) and replica.leader is not None
        total = 2 * timeout if is_promotion else timeout

        async def once() -> Configuration:
            nonlocal may_be_applied
            spent = trio.current_time() - began
            attempt = Attempt(change, is_idempotent, max(timeout - spent, 0), max(total - spent, 0))
            try:
                if self._peers.profile_of(replica.leader) is None or replica.role is Role.LEADER:
                    return await self._lead(attempt)  # a follower's error names the leader
                return await self._forward(attempt)
            except Unavailable as error:
                if not is_idempotent or error.outcome != "unknown":
                    raise
                may_be_applied = True
                raise Unavailable(error.message) from error  # this error is retried

        try:
            return await self._retry(total, once)
        except SwarmError as error:
            if replica.removed and isinstance(change, RemoveMember) and change.id == replica.id:
                # A member stops as soon as it learns of its removal, before the answer arrives.
                others = tuple(m for m in replica.configuration.members if m.id != replica.id)
                return attrs.evolve(replica.configuration, members=others)
            if may_be_applied:
                raise with_unknown_outcome(error) from None
            raise

    # -- on the leader

    async def _lead(self, attempt: Attempt) -> Configuration:
        change = attempt.change
        with trio.move_on_after(attempt.catch_up_seconds):
            while self._promotes_too_early(change):  # noqa: ASYNC110
                await trio.sleep(RETRY_SECONDS)
        if isinstance(change, AddMember):  # new members learn the addresses from the log
            for moved in self._peers.address_changes():
                await self._commit(moved, is_idempotent=True)
        return await self._commit(change, attempt.is_idempotent)

    def _promotes_too_early(self, change: MembershipChange) -> bool:
        replica = self._replica
        if not isinstance(change, PromoteMember) or replica.role is not Role.LEADER:
            return False
        return change.id in replica.configuration.learners and change.id not in replica.caught_up()

    async def _commit(self, change: MembershipChange, is_idempotent: bool) -> Configuration:
        replica = self._replica
        probe = replica.probe_members()
        self._notify()
        while True:
            configuration = replica.configuration
            if configuration is not replica.committed_configuration:
                raise Unavailable("raft: another membership change is in progress", hint="retry")
            if is_idempotent and is_in_effect(change, configuration):
                await self._read()  # the configuration of a deposed leader proves nothing
                if configuration is replica.configuration:
                    return configuration
            elif replica.is_confirmed(change, probe):
                return await self._wait_applied(replica.propose_membership(change), replica.term)
            await trio.sleep(POLL_SECONDS)

    def on_request(self, nursery: trio.Nursery, address: str, request: tuple[Any, ...]) -> None:
        """Begin a follower's change. A repeated request gets the same answer. Raises
        ``InvalidArgument``, ``TypeError`` or ``ValueError`` if the request is malformed."""
        number, term, kind, fields, is_idempotent, *seconds = request
        if number in self._answers:
            self._send_answer(address, number)
        # A member that has restarted has forgotten its answers, but never leads that term again.
        elif kind in KINDS and (self._replica.role, self._replica.term) == (Role.LEADER, term):
            attempt = Attempt(KINDS[kind](*fields), is_idempotent, *map(checked_timeout, seconds))
            self._answers[number] = None
            while len(self._answers) > ANSWERS_MAX:
                del self._answers[next(iter(self._answers))]
            nursery.start_soon(self._serve, address, number, attempt)

    async def _serve(self, address: str, number: int, attempt: Attempt) -> None:
        answer: tuple[object, ...] = number, None, timeout_error().to_wire()
        with trio.move_on_after(attempt.seconds):
            try:
                check_change(attempt.change, self._replica.configuration)
                answer = number, encode_configuration(await self._lead(attempt)), None
            except SwarmError as error:
                answer = number, None, error.to_wire()
        self._answers[number] = answer
        self._send_answer(address, number)

    def _send_answer(self, address: str, number: int) -> None:
        if (answer := self._answers[number]) is not None:
            self._peers.send(address, Frame.CHANGED, answer)
            self._peers.flush()

    # -- on a follower

    async def _forward(self, attempt: Attempt) -> Configuration:
        replica, number = self._replica, new_request_number()
        leader, term = replica.leader, replica.term
        kind = next(name for name, cls in KINDS.items() if isinstance(attempt.change, cls))
        request = number, term, kind, attrs.astuple(attempt.change), *attempt[1:]
        waiter = self.waiting[number] = Waiter()
        try:
            while not waiter.answered:
                address = self._peers.address_of(replica.leader, replica.configuration)
                if address is None or replica.term != term:
                    message = "raft: the leader was lost during the membership change"
                    raise Unavailable(message, outcome="unknown")
                self._peers.send(address, Frame.CHANGE, request, to=leader)
                self._peers.flush()
                with trio.move_on_after(REPEAT_SECONDS):
                    await waiter.wait()
        finally:
            del self.waiting[number]
        return decode_configuration(waiter.unwrap())

    def on_answer(self, number: int, configuration: bytes | None, error: Any) -> None:
        """Pass the leader's answer to the caller."""
        if (waiter := self.waiting.get(number)) is not None:
            waiter.answer(configuration, None if error is None else from_wire(dict(error)))
