"""A store of secrets (or configs) for applications without a swarm.

    store = SecretStore()
    store.create("db-password", b"hunter2")
    store.grant("db-password", "web")
    store.open("db-password", "web")        # b"hunter2"
    store.open("db-password", "mail")       # PermissionDenied

Payloads are kept encrypted, so listing or printing the store reveals none. ``dump`` returns
everything but the keys as encrypted, authenticated bytes; store the keys elsewhere. The rules and
error messages are the same as in a swarm.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from contextlib import suppress
from itertools import count
from typing import Any

import attrs

from pyswarm._base.arguments import as_bytes, check_type
from pyswarm._base.env import Entropy, Rng, system_entropy
from pyswarm._base.ids import new_id
from pyswarm.errors import InvalidArgument, NotFound, PermissionDenied, SwarmError
from pyswarm.model.objects import Sealed, Secret, Task
from pyswarm.model.settings.references import check_files
from pyswarm.model.specs import SecretReference, SecretSpec
from pyswarm.secretstore.files import secret_path
from pyswarm.secretstore.rules import (
    already_exists_error,
    check_name,
    check_payload_size,
    in_use_error,
)
from pyswarm.secretstore.sealer import Sealer

DUMP_FORMAT = 3  # format 1 encrypted only the payloads, and format 2 was sealed like a payload
_DUMP_PURPOSE = f"SecretStore dump {DUMP_FORMAT}"
_CONTENT_KEYS = ["version", "secrets", "grants"]


class SecretStore:
    """Named, encrypted payloads, each readable only by its grantees.

    ``sealer`` has the keys. Without a sealer, a new key is created: to load a dump later, keep
    ``store.sealer.keys``. ``entropy`` provides randomness for keys, nonces and ids.
    """

    def __init__(self, sealer: Sealer | None = None, *, entropy: Entropy = system_entropy) -> None:
        check_type("sealer", sealer, Sealer | None, "a Sealer")
        self.sealer: Sealer = sealer or Sealer(entropy=entropy)
        self._rng = Rng(entropy(32))
        self._secrets: dict[str, Secret] = {}
        self._id_by_name: dict[str, str] = {}
        self._grants: dict[str, dict[str, SecretReference]] = {}  # grantee → target → reference
        self._paths: dict[str, dict[str, dict[str, None]]] = {}  # secret id → grantee → targets
        self._rank: dict[str, int] = {}  # the order of the grantees in `_grants`
        self._ranks = count()
        self._version = 0

    def __repr__(self) -> str:
        return f"<SecretStore of {len(self._secrets)}>"

    def __len__(self) -> int:
        return len(self._secrets)

    def create(
        self,
        name: str,
        data: bytes | str | Sealed,
        *,
        labels: Mapping[str, str] | None = None,
        now: float = 0.0,
    ) -> Secret:
        """Encrypt and store ``data``, a string as UTF-8. ``now`` is the value for ``created_at``.

        ``data`` can also be a result of ``sealer.seal``. The call then uses neither randomness nor
        keys, so it gives the same secret on every member of a replicated state machine.

        Raises ``InvalidArgument`` for an invalid name or size, and ``AlreadyExists`` if the name is
        taken.
        """
        check_type("name", name, str, "a string")
        check_type("labels", labels or {}, Mapping, "a dict")
        check_name(name)
        if isinstance(data, Sealed):
            size, rng = data.length, Rng(data.nonce).child(str(self._version))
        else:
            data = as_bytes("data", data)
            size, rng = len(data), self._rng
        check_payload_size("secret", size)
        if name.lower() in self._id_by_name:
            raise already_exists_error("secret", name)
        while (id := new_id(rng)) in self._secrets:
            pass
        self._version += 1
        secret = Secret(
            id=id,
            spec=SecretSpec(name=name, labels=dict(labels or {})),
            payload=data if isinstance(data, Sealed) else self.sealer.seal(data),
            version=self._version,
            created_at=now,
            updated_at=now,
        )
        self._keep(secret)
        return secret

    def _keep(self, secret: Secret) -> None:
        self._secrets[secret.id] = secret
        self._id_by_name[secret.spec.name.lower()] = secret.id

    def get(self, id_or_name: str) -> Secret:
        """Return the secret with this id or name, still sealed. Raises ``NotFound``."""
        check_type("id_or_name", id_or_name, str, "the id or name of a secret")
        id = self._id_by_name.get(id_or_name.lower(), id_or_name)
        secret = self._secrets.get(id)
        if secret is None:
            raise NotFound(f"secret {id_or_name} not found", details={"id": id_or_name})
        return secret

    def list(self) -> tuple[Secret, ...]:
        """Return all secrets, oldest first."""
        return tuple(self._secrets.values())

    def set_labels(self, id_or_name: str, labels: Mapping[str, str], *, now: float = 0.0) -> Secret:
        """Replace the labels, the only part of a secret that can change. Raises ``NotFound``."""
        check_type("labels", labels, Mapping, "a dict")
        before = self.get(id_or_name)
        self._version += 1
        spec = attrs.evolve(before.spec, labels=dict(labels))
        after = attrs.evolve(before, spec=spec, version=self._version, updated_at=now)
        self._secrets[after.id] = after
        return after

    def remove(self, id_or_name: str) -> None:
        """Delete a secret. Raises ``NotFound``, and ``InvalidArgument`` while it is granted."""
        secret = self.get(id_or_name)
        users = self.grantees(secret.id)
        if users:
            raise in_use_error("secret", secret.spec.name, users)
        del self._secrets[secret.id]
        self._paths.pop(secret.id, None)
        del self._id_by_name[secret.spec.name.lower()]

    def grantees(self, id_or_name: str) -> tuple[str, ...]:
        """Return the grantees that may read a secret, in the order of their first grant."""
        id = self.get(id_or_name).id
        return tuple(sorted(self._paths.get(id, ()), key=self._rank.__getitem__))

    def grant(
        self,
        id_or_name: str,
        grantee: str,
        *,
        target: str = "",
        uid: str = "0",
        gid: str = "0",
        mode: int = 0o444,
    ) -> SecretReference:
        """Let ``grantee`` (a service's name or id, or a task's id) read a secret.

        The returned reference has the file that the task gets. Raises ``NotFound``, and
        ``InvalidArgument`` if the grantee has a different grant with this file.
        """
        check_type("grantee", grantee, str, "one name or id")
        if not grantee:
            raise InvalidArgument("a grant needs the name of a service or the id of a task")
        secret = self.get(id_or_name)
        name = secret.spec.name
        reference = SecretReference(secret.id, name, target or name, uid, gid, mode)
        other = self._grants.get(grantee, {}).get(secret_path(reference.target), reference)
        if other.secret_id != secret.id:  # two spellings of a target can name the same file
            other = attrs.evolve(other, target=reference.target)
        if other != reference:
            check_files("secret", [other, reference])
        self._keep_grant(grantee, reference)
        return reference

    def _keep_grant(self, grantee: str, reference: SecretReference) -> None:
        path = secret_path(reference.target)
        self._grants.setdefault(grantee, {})[path] = reference
        self._paths.setdefault(reference.secret_id, {}).setdefault(grantee, {})[path] = None
        self._rank.setdefault(grantee, next(self._ranks))

    def revoke(self, id_or_name: str, grantee: str) -> None:
        """Revoke all grants of a secret to ``grantee``. Raises ``NotFound`` if the secret does not
        exist, or is not granted to it."""
        check_type("grantee", grantee, str, "one name or id")
        id = self.get(id_or_name).id
        paths = self._paths.get(id, {}).pop(grantee, None)
        if paths is None:
            raise NotFound(f"secret {id_or_name} is not granted to {grantee}")
        for path in paths:
            del self._grants[grantee][path]
        if not self._grants[grantee]:
            del self._grants[grantee], self._rank[grantee]

    def references(self, grantee: str) -> tuple[SecretReference, ...]:
        """Return the grants of ``grantee``, as references for a service's spec."""
        return tuple(self._grants.get(grantee, {}).values())

    def open(self, id_or_name: str, task: Task | str) -> bytes:
        """Decrypt the payload for a task whose spec refers to it, or to which it is granted,
        directly or through its service.

        Raises ``NotFound`` for an unknown secret, ``PermissionDenied`` for any other task,
        ``UnknownSealingKey`` if the sealer lacks the key, and ``PayloadDamaged`` if the payload was
        modified.
        """
        check_type("task", task, Task | str, "a Task or the name of a grantee")
        secret = self.get(id_or_name)
        if not self._may_open(secret.id, task):
            raise PermissionDenied(
                f"task not authorized to access secret {secret.id}",
                hint="grant the secret to the task's service",
                details={"secret": secret.id, "task": task if isinstance(task, str) else task.id},
            )
        assert secret.payload is not None
        return self.sealer.open(secret.payload)

    def _may_open(self, id: str, task: Task | str) -> bool:
        grantees = self._paths.get(id, {})
        if isinstance(task, str):
            return task in grantees
        container = task.spec.container
        if container and any(ref.secret_id == id for ref in container.secrets):
            return True
        return any(name in grantees for name in (task.id, task.service_id, task.service_name))

    def reseal(self, *, rotate: bool = True) -> None:
        """Move every payload to the sealer's newest key, which ``rotate`` first creates.

        Save the keys before the store. The old keys still open earlier dumps, until you delete them
        with ``sealer.forget()``.
        """
        if rotate:
            self.sealer.rotate()
        for id, secret in self._secrets.items():
            assert secret.payload is not None
            self._secrets[id] = attrs.evolve(secret, payload=self.sealer.reseal(secret.payload))

    def dump(self) -> bytes:
        """Return everything but the keys, encrypted and authenticated with the sealing key."""
        grants = [
            (grantee, attrs.astuple(reference))
            for grantee, references in self._grants.items()
            for reference in references.values()
        ]
        secrets = [_plain(secret) for secret in self._secrets.values()]
        content = {"version": self._version, "secrets": secrets, "grants": grants}
        sealed = self.sealer.seal(json.dumps(content).encode(), purpose=_DUMP_PURPOSE)
        return json.dumps({"format": DUMP_FORMAT, "sealed": _plain_sealed(sealed)}).encode()

    @classmethod
    def load(
        cls,
        data: bytes,
        sealer: Sealer,
        *,
        entropy: Entropy = system_entropy,
        require_authenticated: bool = False,
    ) -> SecretStore:
        """Restore a store from the result of :meth:`dump`.

        An unauthenticated dump (format 1) has its names and grants in clear text, so an edit to
        them cannot be detected. ``require_authenticated`` rejects such dumps.

        Raises ``InvalidArgument`` if ``data`` is not a dump, ``UnknownSealingKey`` if ``sealer``
        lacks its key, and ``PayloadDamaged`` if it was modified.
        """
        store = cls(sealer, entropy=entropy)
        try:
            content = _content(json.loads(data), sealer, require_authenticated)
            store._version = int(content["version"])
            for plain in content["secrets"]:
                store._keep(_secret(plain))
            for grantee, fields in content["grants"]:
                store._keep_grant(grantee, SecretReference(*fields))
        except SwarmError:
            raise
        except KeyError, TypeError, ValueError:
            raise InvalidArgument("the data is not a dump of a SecretStore") from None
        return store


def _content(form: dict[str, Any], sealer: Sealer, require_authenticated: bool) -> Any:
    """Return the version, secrets and grants of a dump."""
    if form["format"] == DUMP_FORMAT:
        return json.loads(sealer.open(_sealed(form["sealed"]), purpose=_DUMP_PURPOSE))
    if form["format"] == 2:
        return json.loads(sealer.open(_sealed(form["sealed"])))
    if form["format"] != 1:
        raise InvalidArgument(
            f"the dump has format {form['format']}; this version reads up to {DUMP_FORMAT}",
            hint="load it with the version of pyswarm that wrote it",
        )
    if require_authenticated:
        raise InvalidArgument(
            "the dump has format 1, whose names and grants are not authenticated",
            hint="load it once without require_authenticated, check its grants, and dump it again",
        )
    for secret in form["secrets"]:
        _check_is_payload(_sealed(secret["sealed"]), sealer)
    return form


def _check_is_payload(sealed: Sealed, sealer: Sealer) -> None:
    """Raise a ``SwarmError`` if a secret in a dump of format 1 is really a later dump, whose
    secrets could then be granted to anyone."""
    data, content = sealer.open(sealed), None
    with suppress(ValueError, RecursionError):
        content = json.loads(data)
    if isinstance(content, dict) and list(content) == _CONTENT_KEYS:
        raise InvalidArgument("the dump claims format 1, but one of its secrets is another dump")


def _plain_sealed(sealed: Sealed) -> list[Any]:
    blobs = (sealed.nonce, sealed.ciphertext, sealed.digest)
    return [sealed.key_id, sealed.length, *(base64.b64encode(blob).decode() for blob in blobs)]


def _sealed(plain: list[Any]) -> Sealed:
    key_id, length, *blobs = plain
    nonce, ciphertext, digest = (base64.b64decode(blob, validate=True) for blob in blobs)
    return Sealed(key_id, nonce, ciphertext, length, digest)


def _plain(secret: Secret) -> dict[str, Any]:
    assert secret.payload is not None
    return {
        "id": secret.id,
        "name": secret.spec.name,
        "labels": dict(secret.spec.labels),
        "version": secret.version,
        "at": [secret.created_at, secret.updated_at],
        "sealed": _plain_sealed(secret.payload),
    }


def _secret(plain: dict[str, Any]) -> Secret:
    created_at, updated_at = plain["at"]
    return Secret(
        id=plain["id"],
        spec=SecretSpec(name=plain["name"], labels=plain["labels"]),
        payload=_sealed(plain["sealed"]),
        version=plain["version"],
        created_at=created_at,
        updated_at=updated_at,
    )
