"""Finds the certificates that end soon, the renewals that keep failing, and a stuck rotation.

The renewer notes its results here, and :mod:`.self_check` reports the faults. Only those of the
node's own certificate go to the leader. Every manager sees the root and its rotation by itself.
Messages name dates rather than the time that is left, because each change is written to the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import Any, NamedTuple

from cryptography import x509

from pyswarm._base.env import Clock
from pyswarm._core.node import NodeMachine
from pyswarm._core.orchestrator.certificates import is_up_to_date
from pyswarm._core.store import Store
from pyswarm.ca.certificate import find_path, load_bundle, to_datetime, to_seconds
from pyswarm.model import Node, NodeState, Swarm
from pyswarm.model.settings.faults import CERTIFICATE, CERTIFICATE_EXPIRING, ROTATION_STUCK
from pyswarm.model.strings import abridged
from pyswarm.model.trust import uses_cfssl

DAY_S = 86_400.0
ROOT_WARNING_S = 90 * DAY_S  # enough to get a new root approved
CHAIN_WARNING_S = 30 * DAY_S
ERROR_S = 14 * DAY_S
WARNING_SHARE, ERROR_SHARE = 0.2, 0.1
"""A short-lived certificate is reported only in these last parts of its validity, by which time it
should have been replaced."""

FAILING_S = 20.0  # longer than an election, during which renewals fail too
REWORD_S = 60.0  # how long a reported error is kept, since some errors differ in every attempt
STUCK_S = 60.0  # a node that is asked to renew makes a dozen attempts in this time
REMIND_S = 3600.0  # how often a lasting fault is logged

UNUSED_CA = (
    "an earlier release stored an external CA without using it, and the swarm still signs with its "
    "own key; to switch, run `docker swarm ca --rotate` with --ca-cert and --external-ca"
)

Fault = tuple[str, str]  # a code and a message


class _Deadline(NamedTuple):
    """The end of a certificate, and the times from which it is a warning and an error."""

    end: float = inf
    warning_at: float = inf
    error_at: float = inf

    def describe(self, now: float) -> str:
        verb = "expires" if now <= self.end else "expired"
        return f"{verb} on {to_datetime(self.end):%Y-%m-%d at %H:%M} UTC"

    def code(self, now: float) -> str:
        return CERTIFICATE if now >= self.error_at else CERTIFICATE_EXPIRING


def _deadline(certificate: x509.Certificate, warning_s: float = CHAIN_WARNING_S) -> _Deadline:
    end = to_seconds(certificate.not_valid_after_utc)
    lifetime = end - to_seconds(certificate.not_valid_before_utc)
    warning_at = end - min(warning_s, WARNING_SHARE * lifetime)
    return _Deadline(end, warning_at, end - min(ERROR_S, ERROR_SHARE * lifetime))


class CertificateCheck:
    """The deadlines of one node. Without TLS, it has none. Use it only in the node's loop."""

    def __init__(self, clock: Clock, observe: Callable[[str, str, dict[str, Any]], None]) -> None:
        self._clock = clock
        self._observe = observe
        self._leaf = self._intermediate = self._root = _Deadline()
        self._failing_since = inf
        self._error, self._error_at = "", -inf
        self._awaited: list[Node] = []  # the nodes that a rotation waits for
        self._progress_at = 0.0
        self._has_logged_unused_ca = False
        self._logged_at: dict[Fault, float] = {}

    def note_certificates(self, chain_pem: bytes, root_pem: bytes) -> None:
        """Note the chain that the node presents, and the root that it trusts."""
        roots = load_bundle(root_pem)
        self._root = _deadline(roots[0], ROOT_WARNING_S)
        self._leaf, *issuers = map(_deadline, find_path(load_bundle(chain_pem), roots))
        earlier = (issuer for issuer in issuers if issuer.end < self._root.end)
        self._intermediate = min(earlier, default=_Deadline())

    def note_failure(self, error: str) -> None:
        """Note a failed renewal."""
        now = self._clock.monotonic()
        self._failing_since = min(self._failing_since, now)
        if now - self._failing_since >= FAILING_S and now - self._error_at >= REWORD_S:
            self._error, self._error_at = error, now

    def clear_failure(self) -> None:
        """Note that a renewal has succeeded, or is no longer needed."""
        self._failing_since, self._error, self._error_at = inf, "", -inf

    @property
    def chain_warning_at(self) -> float:
        """When the end of an intermediate will be reported, unless a renewal replaces it."""
        return self._intermediate.warning_at

    def seconds_left(self) -> dict[str, float]:
        """Return the remaining validity of the certificates that the node has, by their kind."""
        now = self._clock.realtime()
        deadlines = {"node": self._leaf, "intermediate": self._intermediate, "root": self._root}
        return {kind: one.end - now for kind, one in deadlines.items() if one.end < inf}

    def node_faults(self) -> Iterator[Fault]:
        """Yield the faults of this node's own certificate."""
        now, leaf, issuer = self._clock.realtime(), self._leaf, self._intermediate
        if now >= issuer.warning_at:
            text = f"the intermediate certificate in its chain {issuer.describe(now)}"
            yield issuer.code(now), f"{text}; give the external CA a new one"
        if self._error:
            text = f"its certificate {leaf.describe(now)}, and renewals keep failing: {self._error}"
            yield leaf.code(now), f"{text}; check the managers, and the external CA if there is one"

    def swarm_faults(self) -> Iterator[Fault]:
        """Yield the faults of the root and its rotation."""
        now, root = self._clock.realtime(), self._root
        if now >= root.warning_at:
            advice = "replace it with `pyswarm swarm ca --rotate`"
            if now > root.end:
                advice = "check the clock, then force a new cluster on one manager to replace it"
            yield root.code(now), f"the swarm's root certificate {root.describe(now)}; {advice}"
        if self._awaited and self._clock.monotonic() - self._progress_at >= STUCK_S:
            text = f"the rotation of the root certificate waits for {_names(self._awaited)}"
            advice = "check those nodes' logs, and the external CA if there is one"
            if absent := [node for node in self._awaited if node.state is not NodeState.READY]:
                advice = f"start or remove {_names(absent)}"
            yield ROTATION_STUCK, f"{text}; {advice}"

    def poll(self, machine: NodeMachine) -> None:
        """Follow a rotation's progress, and log the faults. Call this regularly."""
        if self._root.end == inf:
            return
        now, awaited = self._clock.monotonic(), []
        if machine.manager is not None and (store := machine.manager.store).has_swarm:
            awaited = _awaited_nodes(store)
            self._log_unused_ca(store.swarm)
        if not self._awaited or len(awaited) < len(self._awaited):
            self._progress_at = now
        self._awaited = awaited
        faults = (*self.node_faults(), *self.swarm_faults())
        self._logged_at = {fault: self._logged_at.get(fault, -inf) for fault in faults}
        for code, message in faults:
            if now - self._logged_at[code, message] >= REMIND_S:
                self._logged_at[code, message] = now
                level = "error" if code == CERTIFICATE else "warning"
                self._observe("certificate.problem", level, {"code": code, "reason": message})

    def _log_unused_ca(self, swarm: Swarm) -> None:
        signs_itself = swarm.root_ca.rotation is None and not uses_cfssl(
            swarm.root_ca, swarm.spec.ca
        )
        if swarm.spec.ca.external_cas and signs_itself and not self._has_logged_unused_ca:
            self._has_logged_unused_ca = True
            self._observe("external-ca.unused", "warning", {"reason": UNUSED_CA})


def _awaited_nodes(store: Store) -> list[Node]:
    root = store.swarm.root_ca
    nodes = store.nodes() if root.rotation is not None else ()
    return [node for node in nodes if not is_up_to_date(node, root)]


def _names(nodes: list[Node]) -> str:
    return abridged(sorted(node.hostname or node.id for node in nodes))
