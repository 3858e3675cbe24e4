"""The error for a joining node whose clock is outside the certificates' validity."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from pyswarm._runtime.tls.clocks import check_clock
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm.ca import RootCA
from pyswarm.ca.certificate import load_bundle
from pyswarm.errors import ClockRefused, FailedPrecondition
from pyswarm.model import Identity, Role

NOW = 1_700_000_000.0
HOUR = 3600.0
DAY = 24 * HOUR
ROOT = RootCA.create(NOW)
LEAF = load_bundle(
    Credentials.signed_by(ROOT, Identity("n", Role.MANAGER, "s"), NOW, 90 * DAY).chain_pem
)[0].public_bytes(Encoding.DER)


@pytest.mark.parametrize("ours", [NOW - HOUR, NOW, NOW + 80 * DAY])
def test_clock_within_certificate_validity_is_accepted(ours: float) -> None:
    check_clock("m:1", LEAF, ROOT.cert_pem, theirs=NOW, ours=ours)


@pytest.mark.parametrize(
    ("theirs", "ours", "said"),
    [
        (NOW, NOW - 1.5 * HOUR, "are not valid yet: it is 1 h 30 min behind the manager's"),
        (NOW + DAY, NOW, "are not valid yet: it is 24 h 0 min behind the manager's"),
        (NOW, NOW + 91 * DAY, "have expired: it is 91 days ahead of the manager's"),
        (0.0, NOW - 1.5 * HOUR, "are not valid yet: they begin in 30 min"),
        (NOW + 91 * DAY, NOW + 91 * DAY, "have expired"),
    ],
)
def test_clock_outside_certificate_validity_is_rejected(
    theirs: float, ours: float, said: str
) -> None:
    with pytest.raises(ClockRefused) as refused:
        check_clock("m:1", LEAF, ROOT.cert_pem, theirs=theirs, ours=ours)
    assert str(refused.value) == (
        f"by this node's clock the certificates of the manager at m:1 {said}"
    )


def test_an_expired_root_is_not_blamed_on_the_files_of_a_node() -> None:
    identity = Identity("n", Role.MANAGER, "s")
    credentials = Credentials.signed_by(ROOT, identity, NOW, 90 * DAY)
    credentials.check_own(identity, ROOT.not_after - DAY)
    with pytest.raises(FailedPrecondition, match="root certificate has expired") as refused:
        credentials.check_own(identity, ROOT.not_after + DAY)
    assert "check the date" in refused.value.hint
