"""Rotating keys, and keeping keys and sealed values as bytes."""

from itertools import islice

import attrs
import pytest

from pyswarm.errors import InvalidArgument, UnknownSealingKey
from pyswarm.secretstore import Sealed, Sealer, SealingKey, SecretStore

TENANTS = ("shop", "mail")
KEY = bytes(range(32))


def store_of(tenant, sealer):
    store = SecretStore(sealer)
    store.create("password", tenant)
    store.grant("password", "web")
    return store


def rotation(disk):
    """Yield the saves of the documented sequence."""
    sealer = Sealer.load(disk["keys"])
    sealer.rotate()
    yield "keys", sealer.dump()
    for tenant in TENANTS:
        store = SecretStore.load(disk[tenant], sealer)
        store.reseal(rotate=False)
        yield tenant, store.dump()
    for key in sealer.keys[:-1]:
        sealer.forget(key.id)
    yield "keys", sealer.dump()


@pytest.mark.parametrize("saves", range(5))
def test_a_crash_between_any_two_saves_loses_nothing(saves):
    sealer = Sealer(KEY)
    disk = {"keys": sealer.dump(), **{name: store_of(name, sealer).dump() for name in TENANTS}}
    for limit in (saves, None):
        disk.update(islice(rotation(disk), limit))
        sealer = Sealer.load(disk["keys"])
        for tenant in TENANTS:
            assert SecretStore.load(disk[tenant], sealer).open("password", "web") == tenant.encode()
    assert [key.key == KEY for key in sealer.keys] == [False]


def test_reseal_keeps_the_keys_of_other_stores_and_their_dumps():
    sealer = Sealer()
    saved, store = store_of("mail", sealer).dump(), store_of("shop", sealer)
    store.reseal()
    assert store.get("password").payload.key_id == 2
    assert SecretStore.load(saved, sealer).open("password", "web") == b"mail"


def test_the_current_key_cannot_be_forgotten():
    with pytest.raises(InvalidArgument, match="current sealing key"):
        Sealer().forget(1)


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
@pytest.mark.parametrize("data", [b"", b"hunter2"])
def test_sealed_values_and_keys_convert_to_bytes_and_back(data, kind):
    sealer = Sealer(kind(KEY))
    assert sealer.keys == (SealingKey(1, KEY),)
    sealer.rotate()
    sealed = sealer.seal(data)
    assert Sealed.from_bytes(kind(sealed.to_bytes())) == sealed
    assert Sealer([kind(key.to_bytes()) for key in sealer.keys[::-1]]).keys == sealer.keys


def test_the_bytes_keep_their_layout():
    two, three = (number.to_bytes(8) for number in (2, 3))
    assert SealingKey(2, KEY).to_bytes() == b"\1" + two + KEY
    sealed = Sealed(2, b"n" * 12, b"c" * 19, 3, KEY)
    assert sealed.to_bytes() == b"\1" + two + three + b"n" * 12 + KEY + b"c" * 19


def test_truncated_extended_and_foreign_bytes_are_not_a_sealed_value():
    data = Sealer().seal("x").to_bytes()
    for other in (*(data[:n] for n in range(len(data))), data + b"\n", b"\2" + data[1:], "x", 99):
        with pytest.raises(InvalidArgument):
            Sealed.from_bytes(other)


@pytest.mark.parametrize(
    "keys",
    [
        *(b"", "", KEY + b"\n", b"\1", b"\2" * 41, KEY.hex(), [KEY, KEY], [32]),
        *(SealingKey(0, KEY), SealingKey(1, KEY[:16])),
    ],
)
def test_an_invalid_key_is_refused_and_not_shown(keys):
    with pytest.raises(InvalidArgument) as caught:
        Sealer(keys)
    assert KEY.hex()[:10] not in str(caught.value)


def test_a_payload_is_compared_under_its_own_key():
    sealer = Sealer()
    old = sealer.seal("x")
    sealer.rotate()
    assert sealer.holds(old, "x")
    assert not sealer.holds(attrs.evolve(old, length=2), "x")


def test_a_digest_uses_the_current_key():
    sealer = Sealer()
    old = sealer.seal("x")
    sealer.rotate()
    assert sealer.digest("x") == sealer.seal("x").digest
    assert sealer.digest("x") != old.digest


def test_a_forgotten_key_is_unknown():
    sealer = Sealer()
    old = sealer.seal("x")
    sealer.rotate()
    sealer.forget(1)
    with pytest.raises(UnknownSealingKey):
        sealer.holds(old, "x")
    with pytest.raises(UnknownSealingKey):
        sealer.forget(1)


def test_saved_keys_need_positive_ids():
    with pytest.raises(InvalidArgument, match="not a saved Sealer"):
        Sealer.load(Sealer().dump().replace(b'"1":', b'"0":'))
