"""Name and size rules, with Docker's error messages."""

from __future__ import annotations

import pytest

from pyswarm.errors import AlreadyExists, InvalidArgument, shown
from pyswarm.secretstore.rules import (
    already_exists_error,
    check_name,
    check_payload_size,
    in_use_error,
    version_of,
)


@pytest.mark.parametrize("name", ["a", "A1", "a-b_c.d", "0", "a" * 64, "a..b", "a--1"])
def test_valid_names_are_accepted(name: str) -> None:
    check_name(name)


@pytest.mark.parametrize("name", ["-a", "a-", ".a", "a.", "_", "a b", "a/b", "a" * 65, "ä", "a\n"])
def test_invalid_names_are_rejected(name: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        check_name(name)
    assert str(caught.value) == (
        "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, "
        f"and the start and end character must be [a-zA-Z0-9]: {shown(name)}"
    )


def test_empty_name_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match=r"^name must be provided$"):
        check_name("")


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_payload_size_is_limited(kind) -> None:
    check_payload_size(kind, 1)
    check_payload_size(kind, 511_999)
    for length in (0, 512_000):
        with pytest.raises(InvalidArgument) as caught:
            check_payload_size(kind, length)
        assert str(caught.value) == (
            f"{kind} data must be larger than 0 and less than 512000 bytes"
        )


def test_errors_use_dockers_messages() -> None:
    one = in_use_error("secret", "s", ["a"])
    two = in_use_error("config", "c", ["a", "b"])
    assert str(one) == "secret 's' is in use by the following service: a"
    assert str(two) == "config 'c' is in use by the following services: a, b"
    assert isinstance(one, InvalidArgument)
    exists = already_exists_error("config", "c")
    assert isinstance(exists, AlreadyExists) and str(exists) == "config c already exists"


def test_only_a_positive_number_at_the_end_of_a_name_is_a_version() -> None:
    assert version_of("key_v2_v10") == ("key_v2", 10)
    for name in ("key", "key_v0", "key_v2x", "_v2"):
        assert version_of(name) == (name, 1)
