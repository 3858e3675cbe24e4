"""Identifiers: 25 characters of ``[0-9a-z]``, from the caller's randomness.

As in Swarm, an id is 17 random bytes with the top bit set, as a number in base 36, without the
first digit, which is not evenly distributed. The caller draws another id if one is taken.
"""

from pyswarm._base.env import Rng

ID_LENGTH = 25
ID_PREFIX_MIN = 6
"""A shorter reference is never taken for the beginning of an id. Among 300 objects, one swarm in
five has an id that begins with ``db``, but only one in seven million has one that begins with
``worker``."""
_ID_BYTES = 17
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
_PAIRS = tuple(high + low for high in _DIGITS for low in _DIGITS)
_PAIR = 36**2
_CHUNK = _PAIR**2  # small enough for the quickest arithmetic


def abbreviates(reference: str, id: str) -> bool:
    """Return whether ``reference`` is ``id``, or enough of its beginning to stand for it."""
    return id.startswith(reference) and (len(reference) >= ID_PREFIX_MIN or reference == id)


def base36(number: int, width: int = 0) -> str:
    """Format a number that is not negative in base 36, with zeros on the left up to ``width``.

    It converts four digits at a time, because every task needs an id.
    """
    assert number >= 0
    pairs: list[str] = []
    while number:
        rest = number // _CHUNK
        chunk = number - rest * _CHUNK
        high = chunk // _PAIR
        pairs += (_PAIRS[chunk - high * _PAIR], _PAIRS[high])
        number = rest
    pairs.reverse()
    return "".join(pairs).lstrip("0").rjust(width, "0")


def new_id(rng: Rng) -> str:
    """Draw an id for an object."""
    number = rng.getrandbits(_ID_BYTES * 8) | 1 << (_ID_BYTES * 8 - 1)
    # This is base36(number)[1:-1], in half the time: the number always has 27 digits.
    number //= 36
    text = ""
    for _ in range(ID_LENGTH // 4):
        number, chunk = divmod(number, _CHUNK)
        text = f"{_PAIRS[chunk // _PAIR]}{_PAIRS[chunk % _PAIR]}{text}"
    return _DIGITS[number % 36] + text
