"""A simulated NAT gateway that forgets its open connections, while new ones work.

The simulator has no sockets, so this stands in for the TLS transport. It lets the transport's own
:class:`~pyswarm._core.node.members.silence.SilenceDetector` decide when a connection is replaced.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import permutations
from math import inf

from pyswarm._core.node.members.silence import CHECK_EVERY_S, SILENT_S, Remedy, SilenceDetector


class Gateway:
    """Drops the messages of forgotten connections, until one end has connected again."""

    def __init__(
        self,
        now: Callable[[], float],
        schedule: Callable[[float, Callable[[], None]], None],
        on_replaced: Callable[[str, str], None],
    ) -> None:
        self._now, self._schedule, self._on_replaced = now, schedule, on_replaced
        self.silent: dict[tuple[str, str], SilenceDetector] = {}
        """The forgotten connections, by sender and recipient."""

    def forget(self, hosts: Iterable[str]) -> None:
        """Forget the connections between these hosts."""
        for link in permutations(hosts, 2):
            self.silent.setdefault(link, SilenceDetector())
        self._schedule(SILENT_S, partial(self._time_out, dict(self.silent)))

    def _time_out(self, forgotten: dict[tuple[str, str], SilenceDetector]) -> None:
        for link, detector in forgotten.items():
            if self.silent.get(link) is detector:
                del self.silent[link]
                self._on_replaced(*link)

    def disconnect(self, host: str) -> None:
        """End the connections of a host, whose next ones will work."""
        self.silent = {link: one for link, one in self.silent.items() if host not in link}

    def drops(self, sender: str, to: str, message: object, *, is_watched: bool) -> bool:
        """Return whether a message is lost. Only connections to managers are watched."""
        if (detector := self.silent.get((sender, to))) is None:
            return False
        if not is_watched:
            return True
        if detector.waiting_since == inf:
            self._schedule(CHECK_EVERY_S, partial(self._poll, sender, to, detector))
        detector.on_sent(self._now(), message)
        return True

    def _poll(self, sender: str, to: str, detector: SilenceDetector) -> None:
        if self.silent.get((sender, to)) is not detector:
            return
        if detector.poll(self._now()) is not Remedy.RECONNECT:
            self._schedule(CHECK_EVERY_S, partial(self._poll, sender, to, detector))
            return
        # Both directions end first, because a host that is told may stop and disconnect.
        links = (sender, to), (to, sender)
        suspects = [link for link in links if self.silent.pop(link).is_suspect]
        for link in suspects:
            self._on_replaced(*link)
