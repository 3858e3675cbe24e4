"""Finds the revocations that a restore of an earlier state undoes."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pyswarm._core.node.coordination.credentials import all_credentials, credential_of
from pyswarm._core.store import Store

_ADVICE = "if access was revoked after that time, revoke it again before you rely on this swarm"


@attrs.frozen
class Access:
    """What gives access to the swarm of one state."""

    valid: Mapping[str, object] = attrs.field(repr=False)
    """The value of each key, token and credential, by its description."""
    revoked: Mapping[tuple[str, float], str]
    """Each revocation of a node's rights, by the node's id and the end of what it covers."""
    names: Mapping[str, str]
    """The names of the nodes, by their ids."""

    @classmethod
    def of(cls, store: Store) -> Access:
        swarm, root = store.swarm, store.swarm.root_ca
        valid: dict[str, object] = {
            f"the credential {credential_of(one).name}": one.id for one in all_credentials(store)
        }
        valid["the former manager join token"] = root.manager_token
        valid["the former worker join token"] = root.worker_token
        valid["the certificates of the former root CA"] = root.cert
        valid["the former sealing and network keys"] = swarm.keys_version
        if swarm.unlock_key:
            valid["the former unlock key"] = swarm.unlock_key
        revoked = {(one.node_id, 0.0): "the removed node" for one in swarm.revoked} | {
            (one.node_id, one.covers_until): "the demoted manager"
            for one in swarm.demoted
            if not one.is_lifted
        }
        names = {node.id: node.hostname or node.id for node in store.nodes()}
        return cls(valid, revoked, names)

    def revival(self, latest: Access | None) -> str:
        """Return a warning that names what is valid here but not in the ``latest`` state, or "".
        None stands for a state that cannot be read."""
        if latest is None:
            return (
                "the latest state is damaged or locked, so it is unknown which credentials and "
                f"tokens this restore makes valid again; {_ADVICE}"
            )
        revived = [name for name, value in self.valid.items() if latest.valid.get(name) != value]
        revived += (
            f"{what} {self.names[id]}"
            for (id, until), what in latest.revoked.items()
            if (id, until) not in self.revoked and id in self.names
        )
        if not revived:
            return ""
        return f"this restore makes these valid again: {', '.join(revived)}; {_ADVICE}"
