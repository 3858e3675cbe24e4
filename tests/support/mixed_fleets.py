"""Seeded fleets with nodes and services of mixed sizes, and Docker's usual placement rules."""

import random

from pyswarm.testing import placement

MACHINES = [(8, 32), (16, 64), (16, 128), (32, 128), (64, 256)]


def mixed_fleet(seed, fullness, nodes=30):
    """Return a settled fleet whose services reserve up to this fraction of its CPUs."""
    rng = random.Random(seed)
    machines = [rng.choice(MACHINES) for _ in range(nodes)]
    hosts = []
    for index, (cpus, memory) in enumerate(machines):
        labels = {"disk": rng.choice(["ssd", "ssd", "hdd"]), "zone": "abc"[index % 3]}
        hosts.append(placement.node(f"n{index}", cpus=cpus, memory=f"{memory}g", labels=labels))
    services, left = [], fullness * sum(cpus for cpus, _ in machines)
    while True:
        needs = service_needs(rng, port=10000 + len(services))
        left -= needs["replicas"] * needs["reserve_cpu"]
        if left < 0:
            return placement.fleet(hosts, services).settled()
        services.append(placement.service(f"s{len(services)}", **needs))


def service_needs(rng, port):
    needs = {
        "replicas": rng.choice([1, 2, 3, 3, 3, 6, 6, 12, 24]),
        "reserve_cpu": rng.choice([0.1, 0.25, 0.5, 0.5, 1, 1, 2, 4]),
        "reserve_memory": f"{rng.choice([128, 256, 512, 768, 1024, 2048, 4096, 8192])}m",
    }
    if rng.random() < 0.3:
        needs["constraints"] = ["node.labels.disk==ssd"]
    if rng.random() < 0.6:
        needs["preferences"] = ["spread=node.labels.zone"]
    if rng.random() < 0.2 and needs["replicas"] <= 6:
        needs["max_replicas_per_node"] = 1
    if rng.random() < 0.1 and needs["replicas"] <= 6:
        needs["ports"] = [f"{port}:80@host"]
    return needs
