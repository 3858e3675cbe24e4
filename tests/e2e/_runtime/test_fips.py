"""Pythons whose FIPS mode restricts BLAKE2."""

import hashlib
import random

import pytest

from pyswarm._base.checksum import checksum
from pyswarm.blocking import Cluster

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


@pytest.mark.parametrize("length", [0, 3, 127, 128, 129, 256, 1000])
def test_checksums_stay_the_same_without_blake2(length, monkeypatch):
    monkeypatch.setattr(hashlib, "blake2b", only_from_openssl)
    data = random.Random(length).randbytes(length)
    for size in (8, 12, 16):
        assert checksum(data, size) == BLAKE2B(data, digest_size=size).digest()


def test_a_node_without_blake2_opens_its_state_and_works(tmp_path, monkeypatch, caplog):
    with Cluster.init(state_dir=tmp_path) as cluster:
        cluster.services.create("web", command=["sleep", "1"], replicas=0)
    monkeypatch.setattr(hashlib, "blake2b", only_from_openssl)
    with Cluster.open(tmp_path) as cluster:
        web = cluster.services.get("web")
        web.update(env={"A": "b"})
        web.rollback()
        assert web.spec.task.container.env == ()
    assert caplog.text.count("refuses BLAKE2b") == 1
