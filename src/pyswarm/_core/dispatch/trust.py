"""The roots and deny lists that the leader sends to every node."""

from pyswarm._core.store import Reader
from pyswarm.model.encoding.formats import within
from pyswarm.model.encoding.trust_changes import as_changes, lists_digest
from pyswarm.model.session import Trust
from pyswarm.model.value import CheckedTuple

VERSIONS_MAX = 64  # a node whose lists are older gets them whole


def trust_of(view: Reader) -> Trust:
    """Return the root certificates by which nodes recognise their peers, and the deny lists."""
    if not view.has_swarm:
        return Trust()
    swarm = view.swarm
    removed = CheckedTuple([revoked.node_id for revoked in swarm.revoked])
    demoted = [(one.node_id, one.covers_until) for one in swarm.demoted if not one.is_lifted]
    trust = Trust(*swarm.root_ca.trusted, removed, demoted=tuple(demoted), format=swarm.format)
    return within(trust, swarm.format)


class TrustVersions:
    """The current :class:`Trust`, and the changes that lead to it from recent deny lists."""

    def __init__(self, trust: Trust) -> None:
        self._versions: dict[int, Trust] = {}  # by digest
        self.advance(trust)

    def advance(self, trust: Trust) -> None:
        self.current: Trust = trust
        self.digest: int = lists_digest(trust)
        self._changes: dict[int, Trust] = {}
        self._versions[self.digest] = trust
        if len(self._versions) > VERSIONS_MAX:
            del self._versions[next(iter(self._versions))]

    def update_for(self, digest: int) -> Trust:
        """Return what to send to a node whose lists have this digest."""
        if not digest or digest not in self._versions:
            return self.current
        if digest not in self._changes:
            self._changes[digest] = as_changes(self._versions[digest], self.current)
        return self._changes[digest]
