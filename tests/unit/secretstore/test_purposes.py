"""Sealed data opens only for the purpose and in the format for which it was sealed."""

from __future__ import annotations

import json

import pytest

from pyswarm.errors import InvalidArgument, PayloadDamaged
from pyswarm.secretstore import Sealer, SecretStore
from pyswarm.secretstore.store import _plain_sealed


def as_format_1(sealed):
    secret = {"id": "x", "name": "any", "labels": {}, "version": 1, "at": [0, 0], "sealed": sealed}
    return json.dumps({"format": 1, "version": 1, "secrets": [secret], "grants": []}).encode()


def test_a_payload_keeps_its_purpose():
    sealer = Sealer()
    sealed = sealer.seal(b"data", purpose="session")
    sealer.rotate()
    for one in (sealed, sealer.reseal(sealed, purpose="session")):
        assert sealer.open(one, purpose="session") == b"data"
        with pytest.raises(PayloadDamaged):
            sealer.open(one)


def test_a_dump_cannot_claim_an_earlier_format():
    store = SecretStore()
    sealed = json.loads(store.dump())["sealed"]
    for data in (as_format_1(sealed), json.dumps({"format": 2, "sealed": sealed}).encode()):
        with pytest.raises(PayloadDamaged):
            SecretStore.load(data, store.sealer)


def test_a_dump_of_format_2_loads_but_not_as_a_secret():
    sealer = Sealer()
    sealed = _plain_sealed(sealer.seal(b'{"version": 0, "secrets": [], "grants": []}'))
    assert len(SecretStore.load(json.dumps({"format": 2, "sealed": sealed}).encode(), sealer)) == 0
    with pytest.raises(InvalidArgument, match="another dump"):
        SecretStore.load(as_format_1(sealed), sealer)
