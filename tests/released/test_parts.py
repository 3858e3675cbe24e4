"""What the standalone parts of any release saved loads whole, and goes on working."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from pyswarm.executors.volumes import Volumes
from pyswarm.ipam import AddressPool, Holder, PortAllocator, Subnet, VxlanIds
from pyswarm.model import SealingKey
from pyswarm.scheduler import Scheduler
from pyswarm.secretstore import Sealer, SecretStore
from released import parts
from released.parts import DUMPS_FORMAT, JOB, TMPFS, node, settle, spec_of, submit
from released.releases import FORMATS, extract

NOW = 100.0

every_release = pytest.mark.parametrize("commit", FORMATS)
releases_with_dumps = pytest.mark.parametrize(
    "commit", [commit for commit in FORMATS if FORMATS[commit] >= DUMPS_FORMAT]
)


@pytest.fixture
def saved(commit: str, tmp_path: Path) -> Path:
    return extract(commit, "parts.tar.xz", tmp_path)


@pytest.fixture
def scheduler(saved: Path) -> Scheduler:
    return Scheduler.load((saved / "Scheduler").read_bytes())


def contents(scheduler: Scheduler) -> tuple[object, ...]:
    state = scheduler.state
    waiting = [task for group in state.waiting.groups.values() for task in group.tasks.values()]
    tasks = {task.id: (task.spec, task.networks) for task in (*state.tasks.values(), *waiting)}
    nodes = [info.node for info in state.by_id.values()]
    return nodes, tasks, state.shapes.drivers, state.settings.labels, state.settings.policies


@releases_with_dumps
def test_a_saved_scheduler_has_all_that_was_reported_to_it(scheduler, commit) -> None:
    assert contents(scheduler) == contents(parts.busy_scheduler(FORMATS[commit]))
    placed = {task.id: task.node_id for task in scheduler.state.tasks.values()}
    assert placed == {"batch.1": "a", "batch.2": "a", "spare.1": "b"}
    assert scheduler.state.by_id["b"].free("gpu") == 0
    assert Scheduler.load(scheduler.dump()).dump() == scheduler.dump()


@releases_with_dumps
def test_a_saved_scheduler_goes_on_deciding(scheduler, commit) -> None:
    format = FORMATS[commit]
    assert settle(scheduler, NOW) == ({"barred.1": "old"} if format >= 6 else {})

    scheduler.remove_task("batch.1")
    submit(scheduler, spec_of("small", 1, **JOB, constraints=["node.labels.zone==a"]), 1, NOW)
    assert settle(scheduler, NOW) == {}, "the room is reserved for the large job"
    scheduler.remove_task("batch.2")
    assert settle(scheduler, NOW) == {"large.1": "a"}

    waiting = {f"{spec.name}.1" for spec in parts.waiting_for_zone_c(format)}
    demanding = waiting & {"encrypted.1", "code.1"}
    scheduler.upsert_node(node("c", format, 6))
    assert settle(scheduler, NOW) == dict.fromkeys({"gang.1", "gang.2", *waiting} - demanding, "c")
    scheduler.upsert_node(node("c", format, 6, has_all=True))
    assert settle(scheduler, NOW) == dict.fromkeys(demanding, "c")

    submit(scheduler, spec_of("urgent", 1, priority=1, constraints=["node.labels.zone==b"]), 1, NOW)
    assert settle(scheduler, NOW) == {"spare.1": "evicted"}


@releases_with_dumps
def test_saved_allocators_keep_their_leases_and_positions(saved) -> None:
    pool, subnet, ids, ports = (
        cls.load((saved / cls.__name__).read_bytes())
        for cls in (AddressPool, Subnet, VxlanIds, PortAllocator)
    )
    for loaded, today in zip((pool, subnet, ids, ports), parts.allocators(), strict=True):
        assert loaded.dump() == today.dump()
    assert (list(pool), pool.allocate()) == (["10.20.1.0/24"], "10.20.0.0/24")
    assert (list(subnet), subnet.allocate()) == (["10.77.0.3"], "10.77.0.4")
    assert ids.allocate() == 4098
    assert ports.holder_of("tcp", 30001) == Holder("id", "web")
    assert ports.allocate("tcp", holder=Holder("other", "api")) == 30002


def sealer_of(saved: Path) -> Sealer:
    keys = json.loads((saved / "keys.json").read_text())
    return Sealer([SealingKey(int(id), bytes.fromhex(key)) for id, key in keys.items()])


@releases_with_dumps
def test_a_saved_sealer_has_all_its_keys(saved) -> None:
    sealer = Sealer.load((saved / "Sealer").read_bytes())
    assert (sealer.keys, sealer.key_id) == (sealer_of(saved).keys, 2)


@every_release
def test_a_saved_secret_store_keeps_its_secrets_labels_and_grants(saved) -> None:
    store = SecretStore.load((saved / "SecretStore").read_bytes(), sealer_of(saved))
    assert store.open("password", "web") == b"hunter4"
    assert store.open("token", "api") == b"\x00\xff"
    assert store.get("password").spec.labels == {"team": "a"}
    assert (store.grantees("password"), store.grantees("token")) == (("web",), ("api",))


@every_release
def test_volumes_keep_their_files_labels_and_options_until_they_are_removed(saved) -> None:
    volumes = Volumes(saved / "volumes")
    diary, scratch = volumes.all()
    assert (diary.name, diary.labels) == ("diary", {"team": "a"})
    assert (scratch.name, scratch.options) == ("scratch", TMPFS)
    assert Path(volumes.ensure("diary", None).path, "page").read_text() == "kept"
    volumes.remove("diary")
    assert [path.name for path in (saved / "volumes").iterdir()] == ["scratch"]
