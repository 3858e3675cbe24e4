"""Decides when a node renews its certificate.

A node renews at a random whole minute between 50 % and 80 % of the certificate's validity, so that
the nodes of a new swarm do not all renew at once. After a failure, it tries again after random
delays that grow exponentially, and shrink again as the expiry approaches. Times are in seconds.
"""

from __future__ import annotations

from math import inf

from pyswarm._base.arguments import check_type
from pyswarm._base.backoff import backoff
from pyswarm._base.env import Rng

NODE_EXPIRY_S = 90 * 24 * 3600.0
NODE_EXPIRY_MIN_S = 3600.0
"""With a shorter validity, a node could not renew in time while a manager is briefly away."""
BACKDATE_S = 3600.0
"""Certificates are valid from this long before their creation, because clocks differ."""
RENEW_FROM, RENEW_UNTIL = 0.5, 0.8
RETRY_BASE_S = 5.0
RETRY_FACTOR_S = 5.0
RETRY_MAX_S = 3600.0
FORCED_RENEWAL_DELAY_S = 0.5
"""The delay before a node with a new role renews; by then the managers know of the role."""
FORCED_RETRY_MAX_S = 5.0
PAUSE_SHARE = 0.25  # the largest share of the remaining validity that one pause may take


def renewal_time(not_before: float, not_after: float, rng: Rng) -> float:
    """Draw the time of renewal for a certificate with this validity, in seconds since the epoch.

    If that is in the past, renew now.
    """
    check_type("not_before", not_before, float | int, "seconds since the epoch")
    check_type("not_after", not_after, float | int, "seconds since the epoch")
    check_type("rng", rng, Rng, "a pyswarm.raft.Rng")
    minutes = (not_after - not_before) / 60
    low, high = int(minutes * RENEW_FROM), int(minutes * RENEW_UNTIL)
    if low == 0 and minutes > 0:  # a whole minute would be the start, so the renewals would spin
        return not_before + 60.0 * minutes * rng.uniform(RENEW_FROM, RENEW_UNTIL)
    chosen = low + rng.below(high - low) if high > low else low
    return not_before + 60.0 * chosen


class Renewal:
    """The renewal of one node's certificate: when it is due, and delays after failures.

    Times are seconds since the epoch. A *forced* renewal is due at once, because the node's role
    changed or an operator asked for it.
    """

    def __init__(self, rng: Rng) -> None:
        check_type("rng", rng, Rng, "a pyswarm.raft.Rng")
        self.failures: int = 0  # the number of failures since the last certificate
        self.at: float = 0.0  # when the next renewal is due
        self._rng = rng
        self._failed_at = self._pause_until = 0.0
        self._not_after = inf

    def issued(self, not_before: float, not_after: float) -> None:
        """Schedule the renewal of a new certificate with this validity."""
        self.at = renewal_time(not_before, not_after, self._rng)
        self.failures = 0
        self._not_after = not_after
        self._pause_until = 0.0

    def is_due(self, now: float, *, forced: bool) -> bool:
        """Return whether to renew now."""
        pause_until = self._pause_until
        if forced:  # the failure may be from before the renewal became urgent
            pause_until = min(pause_until, self._failed_at + FORCED_RETRY_MAX_S)
        # A clock that was set back must not prolong the pause.
        is_paused = self._failed_at <= now < pause_until
        return not is_paused and (forced or now >= self.at)

    def failed(self, now: float, *, forced: bool) -> None:
        """Wait before the next attempt, for at most a quarter of the remaining validity. A forced
        renewal is tried again sooner, because a node cannot act in its new role without the new
        certificate."""
        self.failures += 1
        self._failed_at = now
        longest = FORCED_RETRY_MAX_S if forced else longest_pause(self._not_after - now)
        self._pause_until = now + min(retry_delay(self.failures, self._rng), longest)


def longest_pause(left_s: float) -> float:
    """Return the longest pause between two renewals of a certificate with this much time left."""
    return min(max(PAUSE_SHARE * left_s, FORCED_RETRY_MAX_S), RETRY_MAX_S)


def retry_delay(failures: int, rng: Rng) -> float:
    """Return a random delay in seconds after this many failures: up to 10, 15, 25, 45 … 3600."""
    if failures <= 0:
        return 0.0
    longest = RETRY_BASE_S + backoff(RETRY_FACTOR_S, RETRY_MAX_S, failures - 1)
    return rng.uniform(0.0, min(longest, RETRY_MAX_S))
