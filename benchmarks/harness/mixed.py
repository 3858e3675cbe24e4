"""A mixed workload: nodes of five sizes in zones and racks, and services with different needs."""

from __future__ import annotations

import random
from typing import Any

ZONES = "abc"
RACK_NODES = 20
SIZES = (8, 32), (16, 64), (16, 128), (32, 128), (64, 256)  # CPUs and GiB


def node(number: int) -> tuple[int, int, dict[str, str]]:
    """Return the CPUs, the bytes of memory and the labels of a node."""
    rng, zone = random.Random(number), ZONES[number % len(ZONES)]
    cpus, gib = rng.choice(SIZES)
    rack = f"{zone}{number // (RACK_NODES * len(ZONES))}"
    return cpus, gib << 30, {"zone": zone, "rack": rack, "disk": rng.choice(["ssd", "ssd", "hdd"])}


def service(number: int, labels: str = "node.labels") -> dict[str, Any]:
    """Return a service's options. 60 % of the services have preferences, and 30 % a constraint."""
    rng = random.Random(f"service {number}")
    levels = rng.choices([(), ("zone",), ("zone", "rack")], [4, 4, 2])[0]
    return {
        "reserve_cpu": rng.choice([0.05, 0.1, 0.25, 0.5]),
        "reserve_memory": rng.choice(["128m", "256m", "512m", "1g"]),
        "preferences": [f"spread={labels}.{level}" for level in levels],
        "constraints": [f"{labels}.disk==ssd"] if rng.random() < 0.3 else [],
    }
