"""Keyed digests of the secrets on a Docker swarm, by which an unchanged secret is recognized.

Docker never shows a secret's payload. Its labels are visible to all who may query the engine, and
end up in backups and dashboards, so a plain digest there would let anybody test passwords. The
digest is therefore keyed with the manager join token, since whoever has that token can read the
secret anyway. The digest also covers the secret's name, so equal payloads have different digests.

A rotation of the token invalidates every digest. In that case, and if the docker CLI has rewritten
the labels, the engine itself compares the payloads: it accepts an update of a secret's labels that
has the same payload, and refuses any other.
"""

import hmac

from pyswarm._core.docker_api.convert.objects import Json

DIGEST_LABEL = "org.pyswarm.payload"  # handles do not show this label


def secret_digest(token: str, name: str, payload: bytes) -> str:
    """Return the digest of a secret's name and payload; ``token`` is the managers' join token."""
    return hmac.new(token.encode(), name.encode() + b"\0" + payload, "sha256").hexdigest()


def has_matching_digest(said: Json, token: str, payload: bytes) -> bool:
    """Whether a secret, whose JSON is ``said``, has the digest of this payload."""
    spec = said["Spec"]
    stored = (spec.get("Labels") or {}).get(DIGEST_LABEL, "")
    return bool(token) and hmac.compare_digest(stored, secret_digest(token, spec["Name"], payload))
