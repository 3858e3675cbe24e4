"""Compares the clocks of a joining node and the manager that it contacts.

Certificates have a period of validity, which each side checks by its own clock. The period begins
an hour early, so a difference of up to an hour is harmless. TLS would only report a failed
handshake; a joining node therefore compares the clocks first, and can report their difference.
"""

from cryptography import x509

from pyswarm.ca.certificate import load_bundle, to_seconds
from pyswarm.ca.keys import parse_errors
from pyswarm.ca.renewal import BACKDATE_S
from pyswarm.errors import ClockRefused

TOLERANCE_S = 60.0  # a smaller difference of the clocks is not reported as the cause
DAYS_FROM_HOURS = 48  # a difference of at least this many hours is shown in days


def check_clock(remote: str, leaf: bytes, root: bytes, *, theirs: float, ours: float) -> None:
    """Raise ``ClockRefused`` if the manager's certificates are not valid at ``ours``.

    Three certificates are checked: ``leaf`` (DER), which the manager at ``remote`` presents,
    ``root`` (PEM), and the certificate that the manager is about to issue. ``ours`` is this node's
    time and ``theirs`` is the manager's time, in seconds since the epoch; ``theirs`` is 0 if it is
    not known.
    """
    with parse_errors("the manager's certificate"):
        certificates = [x509.load_der_x509_certificate(leaf), *load_bundle(root)[:1]]
    begin = max(
        theirs - BACKDATE_S,
        *(to_seconds(certificate.not_valid_before_utc) for certificate in certificates),
    )
    end = min(to_seconds(certificate.not_valid_after_utc) for certificate in certificates)
    if begin <= ours <= end:
        return
    problem = "are not valid yet" if ours < begin else "have expired"
    message = f"by this node's clock the certificates of the manager at {remote} {problem}"
    difference = ours - theirs
    if theirs and abs(difference) >= TOLERANCE_S:
        side = "behind" if difference < 0 else "ahead of"
        message += f": it is {format_difference(difference)} {side} the manager's"
    elif ours < begin:
        message += f": they begin in {format_difference(begin - ours)}"
    raise ClockRefused(
        message,
        hint="correct the clocks of both hosts (date -u shows them), and join again",
        details={"ours": ours, "theirs": theirs},
    )


def format_difference(difference: float) -> str:
    """Format a time difference (seconds) for an error message."""
    hours, minutes = divmod(round(abs(difference) / 60), 60)
    if hours >= DAYS_FROM_HOURS:
        return f"{round(hours / 24)} days"
    return f"{hours} h {minutes} min" if hours else f"{minutes} min"
