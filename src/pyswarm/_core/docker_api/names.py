"""Generates names for services: an adjective and an explorer's surname.

Docker chooses such names at random. Here they are derived from the state of the swarm, so that the
same request to the same swarm gets the same answer. If another request takes the name first, the
next attempt generates a different name.
"""

import hashlib

from pyswarm._base.env import Entropy
from pyswarm._core.store import Reader

ADJECTIVES = (
    *("able", "agile", "bold", "brave", "bright", "brisk", "calm", "clear", "clever", "cosy"),
    *("daring", "deft", "eager", "early", "fair", "fast", "fine", "firm", "fond", "frank"),
    *("free", "fresh", "gentle", "glad", "grand", "happy", "hardy", "humble", "jolly", "keen"),
    *("kind", "late", "lively", "loyal", "lucid", "merry", "mild", "modest", "neat", "noble"),
    *("patient", "plain", "proud", "quick", "quiet", "rapid", "ready", "serene", "sharp", "shy"),
    *("silent", "sober", "solid", "steady", "sunny", "swift", "tidy", "warm", "wise", "witty"),
)
SURNAMES = (
    *("amundsen", "baker", "barents", "bell", "bering", "bird", "boyd", "burton", "cabot"),
    *("cartier", "cochran", "coleman", "cook", "cousteau", "dampier", "davis", "drake"),
    *("earhart", "flinders", "franklin", "frobisher", "gama", "hedin", "henson", "heyerdahl"),
    *("hillary", "hudson", "humboldt", "jemison", "johnson", "kingsley", "leonov", "magellan"),
    *("mawson", "nansen", "nordenskjold", "norgay", "park", "peary", "piccard", "polo", "ride"),
    *("ross", "sacagawea", "savitskaya", "scott", "shackleton", "shepard", "speke", "stark"),
    *("tasman", "tereshkova", "tinne", "torres", "vancouver", "wegener", "wilkins", "zheng"),
)


def free_name(reader: Reader, node_id: str, attempt: int) -> str:
    """Return a name that no service has. It depends on the attempt and on the swarm's state."""
    number = 0
    while True:
        seed = f"{node_id} {reader.version} {attempt} {number}"
        digest = hashlib.sha256(seed.encode()).digest()
        adjective = ADJECTIVES[digest[0] % len(ADJECTIVES)]
        surname = SURNAMES[digest[1] % len(SURNAMES)]
        name = f"{adjective}_{surname}" + (str(digest[2]) if number else "")
        if reader.by_name("service", name) is None:
            return name
        number += 1


def random_name(entropy: Entropy) -> str:
    """Return a name whose suffix makes it unique without a look at the swarm."""
    data = entropy(5)
    adjective, surname = ADJECTIVES[data[0] % len(ADJECTIVES)], SURNAMES[data[1] % len(SURNAMES)]
    return f"{adjective}_{surname}_{data[2:].hex()}"
