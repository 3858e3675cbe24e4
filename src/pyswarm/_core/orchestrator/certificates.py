"""Root rotation: every node renews its certificate, then the new root replaces the old root.

A rotation is part of the swarm object. While it lasts, every node must report a certificate that
the next root issued. This reconciler asks ready nodes to renew (through the node's
``certificate``), a few at a time because the managers sign for all of them. A node that is down is
asked when it comes back; the rotation waits until then, or until the node is removed.

When all nodes have renewed, the next root becomes the swarm's root, and its join tokens replace the
old tokens. A node that reports no certificate needs no renewal: its transport authenticates it
without a certificate.
"""

from pyswarm._base.deadlines import Deadlines
from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.backlog import Backlog
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm.model.objects import Certificate, Node, RootCAState, RootRotation
from pyswarm.model.replace import replace
from pyswarm.model.states import NodeState

ROUND_S = 3.0
NODES_PER_ROUND = 30
"""At most this many nodes are asked in each round of ``ROUND_S`` seconds, as in Swarm."""

ROTATE = "rotate"
ISSUED = "issued"


class Certificates:
    """Performs a rotation of the root certificate."""

    watches: frozenset[str] = frozenset({"swarm", "node"})

    def __init__(self, view: Reader, now: float) -> None:
        """Start from the rotation in progress and the certificate of every node."""
        self._rotation: RootRotation | None = None
        self._outdated: dict[str, None] = {}  # nodes without a certificate of the next root
        self._waiting: Backlog[str] = Backlog()  # the outdated nodes that can be asked to renew
        self._asked: Deadlines[str] = Deadlines()  # the nodes asked in this round, until it ends
        self._renewed: Backlog[str] = Backlog()  # nodes whose request to renew is to be cleared
        if view.has_swarm:
            self._read_all_nodes(view, now)

    def wake_at(self) -> float | None:
        """Return 0.0 while work is left. Otherwise, return the end of the current round if nodes
        wait for the next round."""
        is_over = self._rotation is not None and not self._outdated
        if self._renewed or is_over or (self._waiting and len(self._asked) < NODES_PER_ROUND):
            return 0.0
        return self._asked.next() if self._waiting else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Process nodes that changed, and a rotation that began or ended."""
        rotation = tx.swarm.root_ca.rotation
        if rotation is not self._rotation and rotation != self._rotation:
            self._read_all_nodes(tx, now)
        for change in changed:  # also after reading all nodes, which misses the removed ones
            if change.kind == "node":
                self._read_node(change.id, change.new, tx.swarm.root_ca, now)
        self._asked.pop_due(now)
        self._clear_requests(tx)
        self._request_renewals(tx, now)
        if rotation is not None and not self._outdated and tx.writes_left > 0:
            self._finish(tx, rotation)

    def _read_all_nodes(self, view: Reader, now: float) -> None:
        root = view.swarm.root_ca
        self._rotation = root.rotation
        for node in view.nodes():
            self._read_node(node.id, node, root, now)

    def _read_node(self, node_id: str, node: Node | None, root: RootCAState, now: float) -> None:
        """Record how far one node is in the rotation."""
        self._outdated.pop(node_id, None)
        self._waiting.discard(node_id)
        self._asked.discard(node_id)
        self._renewed.discard(node_id)
        if node is None:
            return
        is_asked = node.certificate is not None and node.certificate.status == ROTATE
        if root.rotation is None or is_up_to_date(node, root):
            if is_asked:
                self._renewed.add(node_id)
            return
        self._outdated[node_id] = None
        if is_asked:
            if node.updated_at + ROUND_S > now:
                self._asked.set(node_id, node.updated_at + ROUND_S)
        elif node.state is NodeState.READY:
            self._waiting.add(node_id)

    def _clear_requests(self, tx: Transaction) -> None:
        """Clear the renewal requests that were fulfilled or are no longer needed."""
        while tx.writes_left > 0 and (node_id := self._renewed.pop()) is not None:
            _set_status(tx, node_id, ISSUED)

    def _request_renewals(self, tx: Transaction, now: float) -> None:
        while tx.writes_left > 0 and len(self._asked) < NODES_PER_ROUND:
            node_id = self._waiting.pop()
            if node_id is None:
                return
            _set_status(tx, node_id, ROTATE)
            self._asked.set(node_id, now + ROUND_S)

    def _finish(self, tx: Transaction, rotation: RootRotation) -> None:
        root = RootCAState(
            cert=rotation.cert,
            key=rotation.key,
            digest=rotation.digest,
            worker_token=rotation.worker_token,
            manager_token=rotation.manager_token,
            issuer_subject=rotation.issuer_subject,
            issuer_public_key=rotation.issuer_public_key,
        )
        spec, retired = tx.swarm.spec, tx.swarm.root_ca.cert
        servers = tuple(server for server in spec.ca.external_cas if server.ca_cert != retired)
        spec = replace(spec, ca=replace(spec.ca, external_cas=servers))
        tx.update(replace(tx.swarm, spec=spec, root_ca=root), because("root-rotated"))
        self._rotation = None


def is_up_to_date(node: Node, root: RootCAState) -> bool:
    """Return whether the current signer issued the node's certificate, or the node uses no
    certificate."""
    description = node.description
    if description is not None and description.tls is None:
        return True
    return root.has_signed(description.tls if description is not None else None)


def _set_status(tx: Transaction, node_id: str, status: str) -> None:
    node = tx.node(node_id)
    assert node is not None
    known = node.certificate or Certificate(node.role, cn=node.id)
    reason = because("certificate-due" if status == ROTATE else "certificate-issued")
    tx.update(replace(node, certificate=replace(known, status=status)), reason)
