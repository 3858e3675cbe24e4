"""``cluster.stacks``, from this process, another process and blocking code."""

from __future__ import annotations

import json
import subprocess
import sys
from base64 import b64encode
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from pyswarm import CallableExecutor, Cluster, Converged, Daemon, Failed, MemoryNetwork, blocking
from pyswarm._api.daemon import HostConfig, control, open_host
from pyswarm._base.document import Place
from pyswarm._core.agent import TaskContext
from pyswarm._io.registry import Credentials
from pyswarm.compose import External, Stack
from pyswarm.compose.stack import NAMESPACE
from pyswarm.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    SwarmError,
)
from pyswarm.model import (
    ConfigSpec,
    ContainerSpec,
    NetworkAttachmentConfig,
    NetworkSpec,
    Replicated,
    RestartCondition,
    RestartPolicy,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.model.specs import ReplicatedJob
from pyswarm.testing import LocalSwarm
from support.swarms import WAIT_S, executor, one_node, sleeper

LABELS = {NAMESPACE: "shop"}


def service(name: str, image: str = "sleeper", *, replicas: int = 1, **options: Any) -> ServiceSpec:
    container = ContainerSpec(
        image,
        labels=LABELS,
        secrets=(SecretReference("", "shop_key", "key"),),
        stop_grace_period=1.0,
        **options,
    )
    networks = (NetworkAttachmentConfig("shop_default", (name,)),)
    restart = RestartPolicy(RestartCondition.NONE)
    task = TaskSpec(container=container, networks=networks, restart=restart)
    return ServiceSpec(f"shop_{name}", task, mode=Replicated(replicas), labels=LABELS)


def stack(*services: ServiceSpec, key: bytes = b"one", **fields: Any) -> Stack:
    """Return a stack like one loaded from a file."""
    return Stack(
        "shop",
        networks={"shop_default": NetworkSpec("shop_default", labels=LABELS)},
        secrets={"shop_key": SecretSpec("shop_key", labels=LABELS)},
        secret_data={"shop_key": key},
        services={one.name: one for one in services},
        **fields,
    )


async def versions(cluster: Cluster) -> dict[str, int]:
    return {one.name: one.version for one in await cluster.services.list()}


async def test_redeployment_leaves_unchanged_services_untouched() -> None:
    async with one_node() as cluster:
        shop = await cluster.stacks.deploy("shop", stack(service("web"), service("db")))
        outcome = await shop.wait_converged(timeout=WAIT_S)
        assert outcome.is_converged
        assert str(outcome) == "shop: 2 services converged"
        before = await versions(cluster)
        assert len(set(before.values())) == 1, "one request, one turn"
        assert len(await shop.tasks()) == 2

        await cluster.stacks.deploy("shop", stack(service("web"), service("db")))
        assert await versions(cluster) == before
        changed = service("db", env=("A=1",))
        await cluster.stacks.deploy("shop", stack(service("web"), changed))
        after = await versions(cluster)
        assert after["shop_web"] == before["shop_web"]
        assert after["shop_db"] > before["shop_db"]


@pytest.mark.long
@pytest.mark.parametrize(("third_runs_s", "kept"), [(0, ["shop_key"]), (40, [])])
async def test_changed_secret_gets_a_new_version_and_keeps_the_old_for_rollback(
    third_runs_s: int, kept: list[str]
) -> None:
    """The first version also stays while it belongs to the last release that has worked."""
    async with LocalSwarm(1, 0, images={"sleeper": sleeper}, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()

        async def secrets() -> list[str]:
            return [one.name for one in await cluster.secrets.list()]

        async def used() -> str:
            web = await cluster.services.get("shop_web")
            (reference,) = web.spec.task.container.secrets
            assert reference.target == "key"
            return str(reference.secret_name)

        shop = await cluster.stacks.deploy("shop", stack(service("web")))
        await cluster.stacks.deploy("shop", stack(service("web"), key=b"two"))
        assert (await secrets(), await used()) == (["shop_key", "shop_key_v2"], "shop_key_v2")
        await shop.rollback()
        assert await used() == "shop_key"
        await shop.rollback()
        assert await used() == "shop_key_v2"
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        await cluster.stacks.deploy("shop", stack(service("web"), key=b"one"))
        assert (await secrets(), await used()) == (["shop_key", "shop_key_v2"], "shop_key")
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        await cluster.stacks.deploy("shop", stack(service("web"), key=b"three"))
        assert (await secrets(), await used()) == (["shop_key", "shop_key_v3"], "shop_key_v3")
        await trio.sleep(third_runs_s)
        await cluster.stacks.deploy("shop", stack(service("web"), key=b"four"))
        await shop.rollback()
        assert await used() == "shop_key_v3"
        assert await secrets() == [*kept, "shop_key_v3", "shop_key_v4"]


async def test_a_rollback_looks_past_writes_that_changed_nothing() -> None:
    """The docker CLI writes every service of a stack, changed or not, in any order."""
    async with one_node() as cluster:
        shop = await cluster.stacks.deploy("shop", stack(service("web"), service("db")))
        web = await cluster.services.get("shop_web")
        await web.update(image="sleeper:2")
        db = await cluster.services.get("shop_db")
        await db.update(db.spec)
        assert (await db.refresh()).spec_written > (await web.refresh()).spec_written
        await shop.rollback()
        assert (await web.refresh()).spec.task.container.image == "sleeper"


async def test_the_outcome_says_what_failed() -> None:
    async with one_node() as cluster:
        shop = await cluster.stacks.deploy("shop", stack(service("web"), service("db", "none:1")))
        outcome = await shop.wait_converged(timeout=WAIT_S, check=False)
        assert not outcome.is_converged
        assert [type(one) for one in outcome.outcomes] == [Converged, Failed]
        assert str(outcome).startswith("shop_db failed: ")
        assert "none:1" in str(outcome)
        with pytest.raises(FailedPrecondition, match="nothing to go back to"):
            await shop.rollback()


async def test_services_start_in_the_order_of_the_file(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    file.write_text("""
services:
  web: {image: sleeper, depends_on: [db]}
  db:
    image: $DB
    depends_on: {setup: {condition: service_completed_successfully}}
    deploy: {restart_policy: {condition: none}}
  setup: {image: finisher, deploy: {mode: replicated-job}}
""")
    async with one_node() as cluster:
        shop = await cluster.stacks.deploy("shop", file, env={"DB": "nothing:1"})
        outcome = await shop.wait_converged(timeout=WAIT_S, check=False)
        assert str(outcome).splitlines()[-1] == "shop_web blocked: it starts after shop_db"
        await cluster.stacks.deploy("shop", file, env={"DB": "sleeper"})
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        running = [task for task in await shop.tasks() if task.running_at]
        running.sort(key=lambda task: task.running_at)
        assert [task.service_name for task in running] == ["shop_setup", "shop_db", "shop_web"]


async def test_prune_and_remove_leave_nothing() -> None:
    async with one_node() as cluster:
        more = stack(service("web"), service("db"))
        full = attrs.evolve(
            more,
            networks={**more.networks, "shop_back": NetworkSpec("shop_back", labels=LABELS)},
            configs={"shop_site": ConfigSpec("shop_site", labels=LABELS)},
            config_data={"shop_site": b"site"},
        )
        back = (*more.services["shop_db"].task.networks, NetworkAttachmentConfig("shop_back"))
        db = more.services["shop_db"]
        db = attrs.evolve(db, task=attrs.evolve(db.task, networks=back))
        full = attrs.evolve(full, services={**full.services, "shop_db": db})
        await cluster.stacks.deploy("shop", full)
        await cluster.stacks.deploy("shop", stack(service("web")))
        assert len(await cluster.services.list()) == 2
        shop = await cluster.stacks.deploy("shop", stack(service("web")), prune=True)
        assert [one.name for one in await shop.services()] == ["shop_web"]
        assert await cluster.configs.list() == []
        assert [one.name for one in await cluster.networks.list(label=NAMESPACE)] == [
            "shop_default"
        ]

        await shop.remove(timeout=WAIT_S)
        assert await cluster.stacks.list() == []
        assert await cluster.tasks.list() == []
        assert await cluster.secrets.list() == []
        with pytest.raises(NotFound, match="stack shop not found"):
            await cluster.stacks.get("shop")


async def test_refusals_name_file_and_line_and_change_nothing() -> None:
    missing = External("network", "edge", Place("edge", "stack.yml", "networks.edge"))
    places = {("service", "shop_db"): Place("", "stack.yml", "services.db")}
    async with one_node() as cluster:
        with pytest.raises(NotFound, match=r"stack\.yml: networks\.edge: network edge is not in"):
            await cluster.stacks.deploy("shop", stack(service("web"), external=(missing,)))
        bad = service("db", image="UPPER CASE")
        with pytest.raises(InvalidArgument, match=r"stack\.yml: services\.db: "):
            await cluster.stacks.deploy("shop", stack(service("web"), bad, places=places))
        assert await cluster.stacks.list() == []
        assert await cluster.secrets.list() == []


async def test_stacks_are_managed_from_another_process(tmp_path: Path) -> None:
    config = HostConfig(state_dir=tmp_path, executor=executor, network=MemoryNetwork(), name="a")
    path = tmp_path / "control.sock"
    missing = External("network", "edge", Place("edge", "stack.yml", "networks.edge"))
    async with open_host(config) as host, control.serving(host, path, Cluster):
        async with Daemon.connect(path) as daemon:
            await daemon.init()
        async with Cluster.connect(path) as cluster:
            shop = await cluster.stacks.deploy("shop", stack(service("web")))
            assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
            assert [one.name for one in await shop.services()] == ["shop_web"]
            assert (await cluster.stacks.list()) == [shop]
            with pytest.raises(NotFound, match=r"stack\.yml: networks\.edge"):
                await cluster.stacks.deploy("shop", stack(external=(missing,)))
            await shop.remove(timeout=WAIT_S)
            assert await cluster.stacks.list() == []


def test_stacks_are_managed_through_the_blocking_api() -> None:
    with blocking.Cluster.init(executor=executor()) as cluster:
        shop = cluster.stacks.deploy("shop", stack(service("web")))
        assert shop.wait_converged(timeout=WAIT_S).is_converged
        (web,) = shop.services()
        assert web.tasks()[0].is_running
        shop.remove(timeout=WAIT_S)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux")
def test_stack_example_prints_the_expected_output() -> None:
    program = Path(__file__).parents[5] / "examples" / "stack.py"
    done = subprocess.run(
        [sys.executable, str(program)], capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stderr
    said = done.stdout.splitlines()
    assert said[0] == "shop: 2 services converged"
    assert "web: image web:1 → web:2" in said
    assert said[-5:-2] == ["After the rollback:", "shop_db runs database:8", "shop_web runs web:1"]
    assert said[-1] == "Stacks that are left: []"


async def test_a_secret_that_is_too_large_is_named(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"x" * 512_000)
    file = tmp_path / "stack.yml"
    file.write_text("services:\n  web: {image: sleeper}\nsecrets:\n  key: {file: key}\n")
    async with one_node() as cluster:
        with pytest.raises(InvalidArgument, match=r"stack\.yml:4: secrets\.key: .*less than"):
            await cluster.stacks.deploy("shop", file)


async def test_timeout_message_abbreviates_a_long_list_of_services(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    waiting = "{image: sleeper, deploy: {replicas: 1}, depends_on: [last]}"
    names = "".join(f"  web{number}: {waiting}\n" for number in range(8))
    last = "{image: nothing, deploy: {restart_policy: {delay: 1h}}}"
    file.write_text(f"services:\n{names}  last: {last}\n")
    async with one_node() as cluster:
        shop = await cluster.stacks.deploy("shop", file)
        with pytest.raises(DeadlineExceeded, match=r"; and 4 more$") as late:
            await shop.wait_converged(timeout=0.5)
        assert len(late.value.details["services"]) == 9


async def test_a_port_moves_from_one_service_to_another(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    services = "services:\n  a: {image: sleeper, ports: [%s]}\n  b: {image: sleeper, ports: [%s]}\n"
    async with one_node() as cluster:
        file.write_text(services % ("8081:80", "8082:80"))
        await cluster.stacks.deploy("shop", file)
        file.write_text(services % ("8082:80", "8083:80"))
        shop = await cluster.stacks.deploy("shop", file)
        ports = [one.spec.endpoint.ports[0].published_port for one in await shop.services()]
        assert ports == [8082, 8083]


async def test_two_services_swap_their_ports_and_swap_them_back(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    services = "services:\n  a: {image: sleeper, ports: [%s]}\n  b: {image: sleeper, ports: [%s]}\n"

    async def published(shop: Any) -> list[int]:
        return [one.value.endpoint.ports[0].published_port for one in await shop.services()]

    async with one_node() as cluster:
        file.write_text(services % ("8081:80", "8082:80"))
        await cluster.stacks.deploy("shop", file)
        file.write_text(services % ("8082:80", "8081:80"))
        shop = await cluster.stacks.deploy("shop", file)
        assert await published(shop) == [8082, 8081]
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        await shop.rollback()
        assert await published(shop) == [8081, 8082]
        file.write_text(services % ("8081:80", "8081:80"))
        with pytest.raises(SwarmError, match=r"stack\.yml:\d: services\.b\.ports: .*8081"):
            await cluster.stacks.deploy("shop", file)


async def test_a_rollback_restores_the_stack_before_the_last_deployment(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    (tmp_path / "key").write_text("one")
    before = """
services:
  web: {image: sleeper, networks: [front]}
  db: {image: sleeper, networks: [back], secrets: [key]}
networks: {front: , back: }
secrets: {key: {file: key}}
"""
    after = """
services:
  web: {image: "sleeper:2", networks: [front]}
  cache: {image: sleeper, networks: [inner]}
networks: {front: , inner: }
"""

    async def parts(cluster: Cluster) -> dict[str, list[str]]:
        label = f"{NAMESPACE}=shop"
        return {
            "services": sorted(one.name for one in await cluster.services.list(label=label)),
            "networks": sorted(one.name for one in await cluster.networks.list(label=label)),
            "secrets": [one.name for one in await cluster.secrets.list(label=label)],
        }

    images = {"sleeper": sleeper, "sleeper:2": sleeper}
    async with one_node(executor=CallableExecutor(images, own_thread=False)) as cluster:
        file.write_text(before)
        shop = await cluster.stacks.deploy("shop", file)
        first = await parts(cluster)
        file.write_text(after)
        shop = await cluster.stacks.deploy("shop", file, prune=True)
        second = await parts(cluster)
        assert second == {
            "services": ["shop_cache", "shop_web"],
            "networks": ["shop_front", "shop_inner"],
            "secrets": [],
        }
        await (await cluster.services.get("shop_web")).scale(3)
        await shop.rollback()
        assert await parts(cluster) == first
        file.write_text(before)
        changes = await cluster.stacks.diff("shop", file)
        assert not changes, str(changes)
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        await shop.rollback()
        assert await parts(cluster) == second
        await shop.remove(timeout=WAIT_S)
        assert await cluster._store_backend.read(lambda store: list(store.all("resource"))) == []


@pytest.mark.parametrize(
    ("service", "said"),
    [
        (
            "{image: sleeper, networks: [small], deploy: {replicas: 9}}",
            ["blocked: ", "all addresses of 10.9.0.0/29 are in use"],
        ),
        (
            "{image: sleeper, deploy: {placement: {constraints: [node.labels.zone == a]}}}",
            ["blocked: ", "needs node.labels.zone==a, node-1 lacks that label"],
        ),
        (
            "{image: failer, deploy: {restart_policy: {condition: none}}}",
            ["failed: ", "non-zero exit (1)"],
        ),
    ],
)
async def test_outcome_explains_why_a_stack_did_not_converge(
    service: str, said: list[str], tmp_path: Path
) -> None:
    file = tmp_path / "stack.yml"
    small = "networks: {small: {ipam: {config: [{subnet: 10.9.0.0/29}]}}}"
    file.write_text(f"services:\n  web: {service}\n{small}\n")
    async with one_node() as cluster:
        shop = await cluster.stacks.deploy("shop", file)
        outcome = str(await shop.wait_converged(timeout=WAIT_S, check=False))
        assert all(words in outcome for words in said), outcome


async def test_tasks_get_the_registry_credentials_of_the_docker_cli(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[Credentials] = []

    async def private(task: TaskContext) -> None:
        seen.append(Credentials.parse(task.registry_auth))
        await trio.sleep_forever()

    auth = b64encode(b"ann:hunter2").decode()
    (tmp_path / "config.json").write_text(json.dumps({"auths": {"reg.example": {"auth": auth}}}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    file = tmp_path / "stack.yml"
    file.write_text("services:\n  web: {image: reg.example/web}\n")
    images = {"reg.example/web": private}
    async with one_node(executor=CallableExecutor(images, own_thread=False)) as cluster:
        shop = await cluster.stacks.deploy("shop", file, with_registry_auth=True)
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        assert seen == [Credentials("ann", "hunter2")]
        assert not await cluster.stacks.diff("shop", file)
        assert not await cluster.stacks.diff("shop", file, with_registry_auth=True)
        assert auth not in repr((await shop.services())[0].value)
        with pytest.raises(InvalidArgument, match="resolve_image must be"):
            await cluster.stacks.diff("shop", file, resolve_image="sometimes")


async def test_a_service_keeps_its_mode(tmp_path: Path) -> None:
    """The docker CLI asks for such an update too, and an engine refuses it."""
    file = tmp_path / "stack.yml"
    file.write_text("services:\n  web: {image: sleeper}\n")
    async with one_node() as cluster:
        await cluster.stacks.deploy("shop", file)
        file.write_text("services:\n  web: {image: sleeper, deploy: {mode: global}}\n")
        with pytest.raises(SwarmError, match=r"stack\.yml:2: services\.web: .*mode") as refused:
            await cluster.stacks.deploy("shop", file)
        assert "remove the service first" in refused.value.hint


async def test_a_network_that_exists_stays_as_it_is_with_a_warning(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    text = "services:\n  web: {image: sleeper}\nnetworks: {default: {attachable: %s}}\n"
    async with one_node() as cluster:
        file.write_text(text % "false")
        assert (await cluster.stacks.deploy("shop", file)).warnings == ()
        file.write_text(text % "true")
        changes = await cluster.stacks.diff("shop", file)
        assert not changes
        (warning,) = changes.warnings
        assert "stack.yml:3: networks.default: network shop_default already exists" in warning
        assert "without attachable False → True" in warning


@pytest.mark.parametrize(("gateway", "warns"), [("10.77.0.1", False), ("10.77.0.9", True)])
async def test_only_a_default_gateway_may_be_left_out(tmp_path: Path, gateway, warns) -> None:
    file = tmp_path / "stack.yml"
    text = "services:\n  web: {image: sleeper}\nnetworks: {default: {ipam: %s}}\n"
    async with one_node() as cluster:
        config = f"{{subnet: 10.77.0.0/24, gateway: {gateway}}}"
        file.write_text(text % f"{{driver: default, config: [{config}]}}")
        await cluster.stacks.deploy("shop", file)
        file.write_text(text % "{config: [{subnet: 10.77.0.0/24}]}")
        assert bool((await cluster.stacks.diff("shop", file)).warnings) == warns


@pytest.mark.long
async def test_automatically_rolled_back_update_is_not_reapplied(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    text = "services:\n  web: {image: %s, deploy: {update_config: {failure_action: rollback}}}\n"
    async with one_node() as cluster:
        file.write_text(text % "sleeper")
        shop = await cluster.stacks.deploy("shop", file)
        assert (await shop.wait_converged(timeout=WAIT_S)).is_converged
        for more, services in (("", []), ("  new: {image: sleeper}\n", ["shop_new"])):
            file.write_text(text % "nothing" + more)
            await cluster.stacks.deploy("shop", file)
            outcome = await shop.wait_converged(timeout=WAIT_S, check=False)
            assert "shop_web failed: the update was undone" in str(outcome)
            assert [one.name for one in await shop.services()] == ["shop_web", *services]
            if services:
                await shop.rollback()
            else:
                with pytest.raises(FailedPrecondition, match="already been rolled back"):
                    await shop.rollback()
        (web,) = await shop.services()
        assert web.spec.task.container.image == "sleeper:latest"


@pytest.mark.virtual_time
async def test_a_wait_continues_without_a_service_that_another_caller_has_pruned():
    async with one_node() as cluster, trio.open_nursery() as nursery:
        endless = attrs.evolve(service("old"), mode=ReplicatedJob())
        shop = await cluster.stacks.deploy("shop", stack(service("web"), endless))

        async def prune():
            await trio.sleep(5)
            await cluster.stacks.deploy("shop", stack(service("web")), prune=True)

        nursery.start_soon(prune)
        assert len((await shop.wait_converged()).outcomes) == 1
