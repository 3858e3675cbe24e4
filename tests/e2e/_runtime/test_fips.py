"""Pythons whose FIPS mode restricts BLAKE2."""

import hashlib

import pytest

from pyswarm._base.checksum import checksum
from pyswarm.blocking import Cluster
from pyswarm.errors import FailedPrecondition

BLAKE2B = hashlib.blake2b


def only_as_a_checksum(*data, usedforsecurity=True, **options):
    if usedforsecurity:
        raise ValueError("blake2b is blocked when usedforsecurity=True")
    return BLAKE2B(*data, **options)


def only_from_openssl(data=b"", *, usedforsecurity=True):
    """Red Hat's, which takes no digest size."""
    raise ValueError("[digital envelope routines] unsupported")


def test_checksums_stay_the_same_where_they_are_allowed(monkeypatch):
    monkeypatch.setattr(hashlib, "blake2b", only_as_a_checksum)
    assert checksum(b"row", 8) == BLAKE2B(b"row", digest_size=8).digest()


def test_a_node_without_blake2_refuses_to_start_and_stores_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(hashlib, "blake2b", only_from_openssl)
    for state_dir in (None, tmp_path / "state"):
        with pytest.raises(FailedPrecondition, match="BLAKE2b"), Cluster.init(state_dir=state_dir):
            pass
    assert list(tmp_path.iterdir()) == []
