"""Sealed data opens only for the purpose and in the format for which it was sealed."""

from __future__ import annotations

import json

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from pyswarm.errors import InvalidArgument, PayloadDamaged
from pyswarm.secretstore import Sealed, Sealer, SecretStore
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


@pytest.mark.parametrize("data", [b"text", b'{"user": "a"}', b'["version", "secrets", "grants"]'])
def test_a_dump_of_format_1_loads_unless_authentication_is_required(data):
    sealer = Sealer()
    saved = as_format_1(_plain_sealed(sealer.seal(data)))
    assert sealer.open(SecretStore.load(saved, sealer).get("any").payload) == data
    with pytest.raises(InvalidArgument, match="not authenticated"):
        SecretStore.load(saved, sealer, require_authenticated=True)


def test_a_dump_of_a_later_format_is_refused():
    store = SecretStore()
    form = json.loads(store.dump()) | {"format": 4}
    with pytest.raises(InvalidArgument, match="has format 4"):
        SecretStore.load(json.dumps(form).encode(), store.sealer)


def test_a_dump_with_stray_characters_is_refused():
    store = SecretStore()
    form = json.loads(store.dump())
    form["sealed"][2] += "!"
    with pytest.raises(InvalidArgument, match="not a dump"):
        SecretStore.load(json.dumps(form).encode(), store.sealer)


def open_as_released(data):
    """Open data that an early release has sealed as a payload of four bytes."""
    key, nonce = bytes(32), bytes(12)
    ciphertext = AESGCM(key).encrypt(nonce, data, b"pyswarm payload 1 1 4")
    return Sealer(key).open(Sealed(1, nonce, ciphertext, 4, b""))


def test_a_payload_without_a_purpose_keeps_its_released_context():
    assert open_as_released(b"data") == b"data"


def test_a_payload_must_have_its_stated_length():
    with pytest.raises(PayloadDamaged):
        open_as_released(b"longer")
