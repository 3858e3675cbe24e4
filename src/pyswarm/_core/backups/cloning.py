"""Turns a restored state into that of another swarm, which has no power over the original.

The clone has the application's objects, including its secrets, but a new id and none of the
original's nodes or credentials. Every payload is sealed again, because the keys of the original's
networks and backup are derived from its sealing key.

The digest of a deleted payload cannot be renewed, but a deployment needs it to recognize a stack
file from before a rotation. The clone then inherits the keys of the digests, which open nothing.
"""

from itertools import filterfalse
from operator import is_
from typing import Any

import attrs

from pyswarm._base.env import Entropy, Rng
from pyswarm._base.ids import new_id
from pyswarm._core.backups.founding import Restored
from pyswarm._core.backups.reader import State
from pyswarm._core.node.coordination import credentials
from pyswarm._core.node.handlers import stack_record
from pyswarm._core.node.handlers.nodes import drop_replica
from pyswarm._core.node.snapshots import SnapshotTaker
from pyswarm._core.orchestrator.retired import version_in
from pyswarm._core.store import Store
from pyswarm.model import Predecessors, Resource, RootCAState, Sealed, Swarm, replace
from pyswarm.model.custom_objects.kinds import RETIRED_VERSION
from pyswarm.model.objects import KINDS
from pyswarm.model.requests import Together
from pyswarm.model.settings.auth import auth_text, sealed_auth
from pyswarm.model.wire import packed, unpacked
from pyswarm.raft import Configuration, Snapshot
from pyswarm.secretstore import Sealer
from pyswarm.secretstore.sealer import digest_key


def clone_of(restored: Restored, root: RootCAState, entropy: Entropy) -> Restored:
    """Return the state of a new swarm with the authority ``root``. Autolock is off, since nobody
    could be told a new unlock key, and the original's must not be passed on."""
    source, sealer = restored.store, Sealer(entropy=entropy)
    resealer = _Resealer(Sealer(source.swarm.sealing_keys), sealer, source)
    store = Store()
    for kind in KINDS:
        if kind not in ("swarm", "request"):
            kept = filterfalse(_is_credential, source.all(kind))
            store.add_restored(kind, [resealer.convert(obj) for obj in kept])
    swarm = _new_swarm(source.swarm, root, sealer, entropy)
    if resealer.has_kept_digests:
        keys = (*swarm.inherited_digest_keys, *map(digest_key, source.swarm.sealing_keys))
        swarm = replace(swarm, inherited_digest_keys=keys)
    store.add_restored("swarm", [swarm])
    store.restored(source.version, source.stamp)
    tx = store.begin(restored.state.index + 1, store.stamp, changes_max=2**62)
    for node in list(store.nodes()):
        drop_replica(tx, node)
    store.install(tx)
    taker = SnapshotTaker(store, store.version)
    while not taker.step():
        pass
    # A location that named the original as a former owner would make that swarm refuse writes.
    record = attrs.evolve(restored.state.record, index=store.version, owner="", former_owners=())
    snapshot = Snapshot(store.version, record.term, Configuration((), 1), taker.chunks)
    return attrs.evolve(
        restored, state=State(record, restored.state.key, snapshot), store=store, owners=()
    )


def _is_credential(obj: object) -> bool:
    return isinstance(obj, Resource) and obj.spec.kind == credentials.KIND


def _new_swarm(original: Swarm, root: RootCAState, sealer: Sealer, entropy: Entropy) -> Swarm:
    spec = original.spec
    return replace(
        original,
        id=new_id(Rng(entropy(32))),
        spec=replace(spec, autolock=False, ca=replace(spec.ca, external_cas=())),
        root_ca=root,
        sealing_keys=sealer.keys,
        unlock_key=b"",
        keys_version=0,
        revoked=(),
        demoted=(),
        superseded_epoch=None,
    )


class _Resealer:
    """Replaces the sealed data anywhere in a value. Equal inputs give the same result, so a task
    still has the spec of its service."""

    def __init__(self, old: Sealer, new: Sealer, source: Store) -> None:
        self._old, self._new = old, new
        self.has_kept_digests = False
        self._sealed: dict[Sealed, Sealed] = {}
        payloads = [obj.payload for kind in ("secret", "config") for obj in source.all(kind)]
        self._digests = {one.digest: self.convert(one).digest for one in payloads if one}

    def convert(self, value: Any) -> Any:
        """Return ``value`` under the new key; the same object if nothing in it is sealed."""
        if isinstance(value, Sealed):
            if value not in self._sealed:
                self._sealed[value] = self._new.seal(self._old.open(value))
            return self._sealed[value]
        if isinstance(value, Predecessors):
            self.has_kept_digests |= any(one not in self._digests for one in value.digests)
            digests = tuple(self._digests.get(one, one) for one in value.digests)
            return replace(value, digests=digests)
        if isinstance(value, Resource) and value.spec.kind == stack_record.KIND:
            steps = self.convert(unpacked(Together, value.spec.payload))
            return replace(value, spec=replace(value.spec, payload=packed(steps)))
        if isinstance(value, Resource) and value.spec.kind == RETIRED_VERSION:
            version = self.convert(version_in(value))
            return replace(value, spec=replace(value.spec, payload=packed(version)))
        if isinstance(value, tuple):
            parts = tuple(map(self.convert, value))
            return value if all(map(is_, parts, value)) else parts
        return self._convert_fields(value) if attrs.has(type(value)) else value

    def _convert_fields(self, value: Any) -> Any:
        changes = {}
        for field in attrs.fields(type(value)):
            old = getattr(value, field.name)
            if field.name == "registry_auth" and (sealed := sealed_auth(old)) is not None:
                changes[field.name] = auth_text(self.convert(sealed))
            elif (new := self.convert(old)) is not old:
                changes[field.name] = new
        return replace(value, **changes) if changes else value
