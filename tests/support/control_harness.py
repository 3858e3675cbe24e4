"""A harness for the request handlers: a store to which requests are applied one at a time."""

from __future__ import annotations

from typing import Any

from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.node.base.admission import Admission
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.handlers import control
from pyswarm._core.node.handlers.networks import create_predefined
from pyswarm._core.orchestrator.leases import Leases
from pyswarm._core.store import Store, Transaction
from pyswarm.model import (
    ManagerStatus,
    Node,
    NodeDescription,
    NodeSpec,
    NodeState,
    Role,
    Sealed,
    Swarm,
    SwarmSpec,
)
from pyswarm.model.encoding.formats import FORMAT, introduced
from pyswarm.model.objects import RootCAState
from pyswarm.model.requests import Together

WHY = Reason("test")


class ControlHarness:
    """``ask`` runs one request in its own turn. A rejected request leaves the store unchanged."""

    def __init__(self, *, format: int = FORMAT, **swarm: Any) -> None:
        self.store = Store()
        self.now = 1000.0
        self.admission = Admission()
        self._rng = Rng("desk")
        root = RootCAState(key=b"key", worker_token="worker token", manager_token="manager token")
        self.put(Swarm(id="swarm", root_ca=root, spec=SwarmSpec(), format=format, **swarm))
        tx = self.store.begin(self.store.version + 1, self.now)
        create_predefined(tx, self._context(tx))
        self.store.install(tx)

    def _context(self, tx: Transaction) -> Context:
        return Context(self._rng, Leases.rebuild(tx), admission=self.admission)

    def put(self, obj: Any) -> Any:
        """Store an object directly, without a request."""
        self.now += 1.0
        tx = self.store.begin(self.store.version + 1, self.now)
        exists = tx.get(type(obj).__name__.lower(), obj.id) is not None
        written = tx.update(obj, WHY) if exists else tx.create(obj, WHY)
        self.store.install(tx)
        return written

    def ask(self, body: Any) -> Any:
        self.now += 1.0
        tx = self.store.begin(self.store.version + 1, self.now)
        written = None
        if isinstance(body, Together):
            list(control.run_batch(tx, body, self._context(tx)))
        else:
            written = control.run(tx, body, self._context(tx))
        self.store.install(tx)
        return written

    def node(self, id: str, state: NodeState = NodeState.READY, *, manager: int = 0) -> Any:
        role = Role.MANAGER if manager else Role.WORKER
        return self.put(
            Node(
                id=id,
                spec=NodeSpec(desired_role=role),
                role=role,
                state=state,
                description=introduced(NodeDescription(hostname=f"host-{id}")),
                manager=ManagerStatus(manager, f"{id}:2377", 1) if manager else None,
            )
        )


def sealed(length: int = 10) -> Sealed:
    """Return a sealed payload that cannot be decrypted."""
    return Sealed(key_id=1, nonce=b"n", ciphertext=b"c" * length, length=length, digest=b"d")
