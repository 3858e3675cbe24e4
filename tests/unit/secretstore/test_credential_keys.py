"""The key pairs with which a credential's holders and the managers recognise each other."""

from random import Random

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.secretstore.credential_keys import CredentialKeys, new_credential_keys

HOLDERS, MANAGERS = new_credential_keys(Random(1).randbytes)


@pytest.mark.parametrize(("own", "other"), [(HOLDERS, MANAGERS), (MANAGERS, HOLDERS)])
def test_only_the_other_sides_signature_of_the_same_message_verifies(own, other):
    assert own.verifies(other.sign(b"hello"), b"hello")
    for signature in (own.sign(b"hello"), other.sign(b"bye"), b""):
        assert not own.verifies(signature, b"hello")


def test_only_the_whole_text_is_a_key():
    text = HOLDERS.text()
    assert CredentialKeys.parse(text) == HOLDERS
    for damaged in ("", text[:-1], text[:-4], text + "AAAA", "é"):
        with pytest.raises(InvalidArgument, match="incomplete or damaged"):
            CredentialKeys.parse(damaged)
