"""What the standalone parts of a release save: the source of its ``parts.tar.xz``.

    PYTHONPATH=/tmp/COMMIT/src python tests/released/parts.py FORMAT parts.tar.xz

The archive belongs into the release's folder; ``test_parts.py`` loads it with today's package.

A release runs this file, so it uses only what the release of that storage format has.
"""

from __future__ import annotations

import json
import sys
import tarfile
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any

import attrs

import pyswarm
from pyswarm import ipam, model
from pyswarm.model.specs import ConfigReference, VolumeOptions
from pyswarm.scheduler import Scheduler
from pyswarm.secretstore import Sealer, SecretStore

DUMPS_FORMAT = 3
"""The first format whose release could save schedulers, allocators and sealers."""
JOB = {"mode": "replicated-job"}
SEALING_KEY = bytes(range(32))
TMPFS = {"type": "tmpfs", "device": "tmpfs"}


def node(name: str, format: int, cpus: int, *, has_all: bool = False) -> model.Node:
    """Return a node. With ``has_all``, it can run code and encrypt its networks."""
    labels = {"pyswarm.format": str(format), "pyswarm.overlay": "kernel"}
    plugins = [model.Plugin("Network", "overlay")]
    if has_all:
        labels["pyswarm.overlay.key"] = "key"
        plugins.append(model.Plugin("Code", "tar"))
    description = model.NodeDescription(
        hostname=name,
        resources=model.Resources(cpus * 10**9, 2**30, (model.GenericResource("gpu", 1),)),
        engine_labels=labels,
        plugins=tuple(plugins),
    )
    spec = model.NodeSpec(labels={"zone": name})
    return model.Node(id=name, spec=spec, description=description, state=model.NodeState.READY)


def spec_of(name: str, cpus: int = 0, **options: Any) -> model.ServiceSpec:
    return model.service_spec(name, image="app", reserve_cpu=cpus, **options)


def waiting_for_zone_c(format: int) -> list[model.ServiceSpec]:
    """Return a service for each kind of need in this format. None of them finds a node yet."""
    zone = {"constraints": ["node.labels.zone==c"]}
    specs = [spec_of("plain", **zone), spec_of("encrypted", networks=["net"], **zone)]
    if format >= 6:
        specs.append(spec_of("granted", grants=pyswarm.Grants(locks=["reports/*"]), **zone))
    if format >= 7:
        code = import_module("pyswarm.model.settings.code")
        part = ConfigReference("part", code.part_name(b""), f"{code.CODE_ROOT}/0")
        spec = spec_of("code", **zone)
        container = attrs.evolve(spec.task.container, configs=(part,))
        specs.append(attrs.evolve(spec, task=attrs.evolve(spec.task, container=container)))
        specs.append(spec_of("secretive", env_secrets={"TOKEN": "token"}, **zone))
    if format >= 12:
        specs.append(spec_of("result", result_limit=1024, **JOB, **zone))
    return specs


def submit(scheduler: Scheduler, spec: model.ServiceSpec, count: int, now: float) -> None:
    scheduler.upsert_service(model.Service(id=spec.name, spec=spec))
    is_job = isinstance(spec.mode, model.ReplicatedJob)
    for slot in range(1, count + 1):
        task = model.Task(
            id=f"{spec.name}.{slot}",
            service_id=spec.name,
            service_name=spec.name,
            service_labels=spec.labels,
            spec=spec.task,
            slot=slot,
            state=model.TaskState.PENDING,
            desired_state=model.TaskState.COMPLETE if is_job else model.TaskState.RUNNING,
            created_at=now,
            networks=tuple(model.NetworkAttachment(one.target) for one in spec.task.networks),
        )
        scheduler.upsert_task(task)


def settle(scheduler: Scheduler, now: float) -> dict[str, str]:
    """Return the node of each task that is placed, and "evicted" for each that is evicted."""
    found = {}
    while decisions := scheduler.schedule(now):
        for one in decisions:
            if one.placed or one.evicted:
                found[one.new.id] = "evicted" if one.evicted else one.new.node_id
    return found


def busy_scheduler(format: int) -> Scheduler:
    """Return a scheduler with two full nodes, a large job that waits for one of them, a gang that
    needs more room than both have, and tasks that wait for a node in another zone."""
    scheduler = Scheduler()
    for name in ("gone", "a", "b"):
        scheduler.upsert_node(node(name, format, 2))
    scheduler.upsert_node(node("old", 1, 0))
    scheduler.remove_node("gone")
    encrypted = model.NetworkSpec("net", driver="overlay", driver_options={"encrypted": ""})
    scheduler.upsert_network(model.Network(id="net", spec=encrypted))
    on_a, on_b = ({"constraints": [f"node.labels.zone=={zone}"]} for zone in "ab")
    services = [
        (spec_of("batch", 1, replicas=2, **JOB, **on_a), 2),
        (spec_of("spare", 2, priority=-1, generic={"gpu": 1}, **on_b), 1),
        (spec_of("large", 2, **JOB, **on_a), 1),
        (spec_of("gang", 3, replicas=2, gang=True), 2),
        *((spec, 1) for spec in waiting_for_zone_c(format)),
    ]
    if format >= 6:  # releases up to 1.5 keep it off that node, which they take for too old
        on_old = ["node.labels.zone==old"]
        services.append((spec_of("barred", grants="monitor", constraints=on_old), 1))
    for now, (spec, count) in enumerate(services, 1):
        submit(scheduler, spec, count, float(now))
        settle(scheduler, float(now))
    return scheduler


def allocators() -> list[Any]:
    """Return one allocator of each kind, with its second lease only."""
    pool, subnet = ipam.AddressPool(("10.20.0.0/16",), 24), ipam.Subnet("10.77.0.0/24")
    ids, ports = ipam.VxlanIds(), ipam.PortAllocator()
    for allocator in (pool, subnet, ids):
        first, _ = allocator.allocate(), allocator.allocate()
        allocator.release(first)
    first, _ = (ports.allocate("tcp", holder=ipam.Holder("id", "web")) for _ in range(2))
    ports.release("tcp", first)
    return [pool, subnet, ids, ports]


def secret_store() -> SecretStore:
    """Return a store with one secret from before a rotation of its key, and one from after it."""
    store = SecretStore(Sealer([model.SealingKey(1, SEALING_KEY)]))
    store.create("password", b"hunter4", labels={"team": "a"})
    store.grant("password", "web")
    store.sealer.rotate()
    store.create("token", b"\x00\xff")
    store.grant("token", "api")
    return store


def make_volumes(root: Path, format: int) -> None:
    package = "pyswarm.executors" if format >= 3 else "pyswarm.runtime.executors"
    volumes = import_module(f"{package}.volumes").Volumes(root)
    diary = volumes.ensure("diary", VolumeOptions(labels={"team": "a"}))
    Path(diary.path, "page").write_text("kept")
    volumes.ensure("scratch", VolumeOptions(driver_options=TMPFS))


def main(format: int, target: str) -> None:
    store = secret_store()
    keys = {key.id: key.key.hex() for key in store.sealer.keys}
    parts = [store]
    if format >= DUMPS_FORMAT:
        parts += [store.sealer, busy_scheduler(format), *allocators()]
    with tempfile.TemporaryDirectory() as made, tarfile.open(target, "w:xz") as archive:
        for part in parts:
            Path(made, type(part).__name__).write_bytes(part.dump())
        make_volumes(Path(made, "volumes"), format)
        Path(made, "keys.json").write_text(json.dumps(keys))
        for path in sorted(Path(made).iterdir()):
            archive.add(path, path.name)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
