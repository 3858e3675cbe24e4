"""A call acts on what it names, and leaves everything else as it was."""

from __future__ import annotations

import logging
import socket
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio
from prometheus_client import CollectorRegistry

from pyswarm import Cluster, Drain, InvalidArgument, NotFound, Remove, TlsNetwork
from pyswarm._api.sdk.backends.local.backup import restore
from pyswarm.model import IPAMConfig, IPAMOptions, LogDriver, Replicated, ReplicatedJob
from pyswarm.model.labels import NAMESPACE
from pyswarm.testing import LocalSwarm
from support.swarms import executor, free_ports, one_node

pytestmark = pytest.mark.long


async def test_a_short_name_never_selects_by_the_beginning_of_an_id(tmp_path: Path) -> None:
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper")
        (task,) = await web.tasks()
        secret = await cluster.secrets.create("key", "x")
        config = await cluster.configs.create("site", "x")
        network = await cluster.networks.create("back")
        (node,) = await cluster.nodes.list()
        for handle in (web, task, secret, config, network, node):
            collection = getattr(cluster, f"{handle.kind}s")
            assert await collection.get(handle.id[:6]) == handle
            with pytest.raises(NotFound, match="not found") as caught:
                await collection.get(handle.id[:5])
            assert "at least 6 characters" in caught.value.hint
        for handle in (secret, config, network):
            with pytest.raises(NotFound):
                await web.update(**{f"{handle.kind}_add": handle.id[:2]})
        with pytest.raises(NotFound):
            await cluster.tasks.list(service=web.id[:2])
        for change in (Remove(web.id[:2]), Drain(node.id[:2])):
            with pytest.raises(NotFound):
                await cluster.plan(change)
        file = tmp_path / "stack.yml"
        file.write_text(
            "services: {web: {image: sleeper, secrets: [key]}}\n"
            f"secrets: {{key: {{external: true, name: '{secret.id[:12]}'}}}}"
        )
        with pytest.raises(NotFound):
            await cluster.stacks.deploy("shop", file)


async def test_a_label_mapping_needs_all_labels_and_a_list_any() -> None:
    async with one_node() as cluster:
        for name, team, env in (("a", "shop", "test"), ("b", "shop", "prod"), ("c", "", "test")):
            await cluster.configs.create(name, "x", labels={"team": team, "env": env})

        async def names(label) -> str:
            return "".join(
                sorted(config.name for config in await cluster.configs.list(label=label))
            )

        assert await names({"team": "shop", "env": "test"}) == "a"
        assert await names({"team": ""}) == "c"
        assert await names(["team=shop", "env=test"]) == "abc"
        assert await names({}) == await names([]) == ""
        with pytest.raises(InvalidArgument, match="label must be"):
            await names(3)


@dataclass
class Flag:
    is_on: bool = True


async def test_a_label_mapping_narrows_lists_and_watches_of_objects() -> None:
    async with one_node() as cluster:
        flags, wanted = cluster.objects(Flag), {"team": "shop", "env": ""}
        for name, team, env in (("a", "shop", "prod"), ("b", "bank", ""), ("c", "shop", "")):
            await flags.create(name, Flag(), labels={"team": team, "env": env})
        assert [flag.name for flag in await flags.list(label=wanted)] == ["c"]
        async with flags.watch(label=wanted) as changes:
            assert (await anext(aiter(changes))).name == "c"


async def test_a_removal_finds_entries_that_the_swarm_has_resolved(monkeypatch, tmp_path) -> None:
    monkeypatch.chdir(tmp_path)
    async with one_node() as cluster:
        key = await cluster.secrets.create("key", "x")
        network = await cluster.networks.create("back")
        web = await cluster.services.create("web", image="sleeper", replicas=0)
        before = web.spec
        for option, entry in (
            *(("secret", form) for form in (key, key.id, key.id[:12], "KEY", "src=key,target=a")),
            *(("network", form) for form in (network, network.id[:12], "back")),
            ("mount", "./site:/srv:ro"),
        ):
            await web.update(**{f"{option}_add": entry})
            await web.update(**{f"{option}_rm": entry})
            assert web.spec == before


@pytest.mark.parametrize(
    ("ports", "removed", "left"),
    [
        (["8080:80", "9090:80"], "8080:80", [9090]),
        (["8080:80", "9090:80", "53:80/udp"], 80, [53]),
        (["8080:80", "9090:80@host"], 80, [9090]),
        (["8080:80", "9090:80@host"], "80@host", [8080]),
        (["9090:80@host"], 80, []),
        (["8080:80", "9090:80@host"], "9090:80", [8080]),
        (["8080:80", "80"], "30000:80", [8080]),
        (["7070:80"], "9999:80", None),
        (["7070:80"], "7070:80@host", None),
    ],
)
async def test_publish_rm_removes_the_ports_that_it_names(ports, removed, left) -> None:
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper", replicas=0, ports=ports)
        if left is None:
            with pytest.raises(NotFound, match=f"no published port {removed[:7]}/tcp"):
                await web.update(publish_rm=removed)
        else:
            await web.update(publish_rm=removed)
            ports = web.spec.endpoint.ports if web.spec.endpoint else ()
            assert [port.published_port for port in ports] == left


async def test_a_removal_with_another_value_is_refused_without_showing_it() -> None:
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper", env={"TOKEN": "one"})
        with pytest.raises(NotFound, match=r"no environment variable TOKEN with that value$"):
            await web.update(env_rm="TOKEN=two")


async def test_new_labels_keep_taints_and_stack_membership(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("x")
    file = tmp_path / "stack.yml"
    file.write_text(
        "services: {web: {image: sleeper, secrets: [key], configs: [site]}}\n"
        "secrets: {key: {file: text}}\nconfigs: {site: {file: text}}"
    )
    async with one_node() as cluster:
        await cluster.stacks.deploy("shop", file)
        for collection in (cluster.services, cluster.secrets, cluster.configs):
            (handle,) = await collection.list()
            async with cluster.transaction() as tx:
                getattr(tx, f"{handle.kind}s").update(handle, labels={"old": "1"})
            await handle.update(labels={"new": "1"})
            assert handle.spec.labels[NAMESPACE] == "shop" and "old" not in handle.spec.labels
        (node,) = await cluster.nodes.list()
        await node.taint("gpu")
        await node.update(labels={"rack": "1"})
        assert node.labels == {"pyswarm.taint.gpu": "true", "rack": "1"}
        await node.untaint("gpu")
        assert node.labels == {"rack": "1"}


async def test_keywords_that_would_have_no_effect_are_refused() -> None:
    async with one_node() as cluster:
        for options in (
            {"mode": Replicated(1), "replicas": 3},
            {"mode": ReplicatedJob(1, 3), "max_concurrent": 2},
            {"mode": "global-job", "max_concurrent": 1},
            {"cpu": 1, "limit_cpu": 2, "reserve_cpu": 0.5},
            {"cap_add": ["chown"], "cap_drop": ["CAP_CHOWN"]},
            {"log_driver": LogDriver("local", {"a": "1"}), "log_options": {"b": "2"}},
            {"generic": {"gpu": 0.5}, "labels": {"pyswarm.scheduling.share.gpu": "0.25"}},
        ):
            with pytest.raises(InvalidArgument, match=r"contradict|can only be used"):
                await cluster.services.create("web", image="sleeper", **options)
        with pytest.raises(InvalidArgument, match="without a driver"):
            await cluster.secrets.create("key", "x", driver_options={"path": "a"})
        with pytest.raises(InvalidArgument, match="cannot be combined"):
            ipam = IPAMOptions(configs=(IPAMConfig("10.9.0.0/24"),))
            await cluster.networks.create("back", subnet="10.8.0.0/24", ipam=ipam)
        for period in (0.0005, 1e6):
            with pytest.raises(InvalidArgument, match="between 10ms and 24h"):
                await cluster.update(heartbeat_period=period)


async def test_an_update_merges_capabilities() -> None:
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper", replicas=0, cap_drop=["KILL"])
        for changes, added, dropped in (
            ({"cap_add": ["NET_ADMIN"], "cap_drop": ["CHOWN"]}, ["NET_ADMIN"], ["KILL", "CHOWN"]),
            ({"cap_add": ["cap_kill", "net_admin"]}, ["NET_ADMIN", "cap_kill"], ["CHOWN"]),
            ({"cap_add": []}, [], ["CHOWN"]),
        ):
            await web.update(**changes)
            container = web.spec.task.container
            assert ([*container.capability_add], [*container.capability_drop]) == (added, dropped)


@pytest.mark.parametrize("mode", ["global", "global-job"])
async def test_a_global_service_without_a_node_has_a_warning(mode: str) -> None:
    async with one_node() as cluster:
        tidy = await cluster.services.create(
            "tidy", image="sleeper", mode=mode, constraints=["node.hostname==nod-1"]
        )
        assert "tidy runs nowhere" in tidy.warnings[0]
        await tidy.update(constraints=["node.hostname==node-1"])
        assert tidy.warnings == ()


async def test_outcomes_print_briefly_and_keep_their_data() -> None:
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper", replicas=3)
        outcome = await web.wait_converged(timeout=30)
        assert repr(outcome) == "Converged(service=<Service web>, tasks=<3 tasks>)"
        assert len(outcome.to_dict()["tasks"]) == 3


@pytest.mark.parametrize("options", [{}, {"network": TlsNetwork()}])
async def test_a_node_listens_at_the_address_that_it_advertises(options, tmp_path: Path) -> None:
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    for start in (Cluster.open_or_init, Cluster.open):
        async with start(tmp_path, advertise_addr=first, executor=executor(), **options) as manager:
            token = await manager.join_token("worker")
            async with Cluster.join(
                first, token, advertise_addr=second, executor=executor(), **options
            ) as worker:
                for address in (manager.addr, worker.addr):
                    host, _, port = address.partition(":")
                    socket.create_connection((host, int(port))).close()
                assert (manager.addr, worker.addr) == (first, second)


async def test_restore_checks_the_address_before_it_writes(tmp_path: Path) -> None:
    backup, state = tmp_path / "backup", tmp_path / "state"
    async with Cluster.init(listen_addr="127.0.0.1:0", executor=executor()) as cluster:
        await cluster.backup(backup)
    for address in ("0.0.0.0:4003", "127.0.0.1:0", "no-such-interface", "127.0.0.1:x"):
        with pytest.raises(InvalidArgument, match="advertise address must be"):
            await restore(backup, state, advertise_addr=address)
        assert not state.exists()
    address = f"127.0.0.1:{free_ports(1)[0]}"
    await restore(backup, state, advertise_addr=address)
    async with Cluster.open(state, advertise_addr=address, executor=executor()) as cluster:
        assert cluster.addr == address


async def test_a_backup_never_takes_a_name_that_the_node_needs(tmp_path: Path) -> None:
    async with one_node(state_dir=tmp_path) as cluster:
        for name in ("backup.json", "raft/old", "certificates", "tasks/old", "host.json"):
            with pytest.raises(InvalidArgument, match="in its state directory"):
                await cluster.backup(tmp_path / name)
        await cluster.backup(tmp_path / "backups" / "monday")
    async with Cluster.open(tmp_path, executor=executor()) as cluster:
        await cluster.leave(force=True)


async def test_a_registry_knows_the_names_of_the_metrics(tmp_path: Path) -> None:
    async with one_node(state_dir=tmp_path) as cluster:
        registry, collector = CollectorRegistry(), cluster.collector()
        registry.register(collector)
        with pytest.raises(ValueError, match="Duplicated"):
            registry.register(cluster.collector())
        named = registry.restricted_registry(["swarm_node_manager"])
        assert [family.name for family in named.collect()] == ["swarm_node_manager"]
        described = {(family.name, family.type) for family in collector.describe()}
        assert {(family.name, family.type) for family in collector.collect()} <= described


def test_events_log_that_they_wait_for_a_leader(caplog) -> None:
    async def main() -> None:
        async with LocalSwarm(3, 0, virtual_time=True, seed=1) as swarm:
            cluster = await swarm.leader()
            for name in set(swarm.names) - {swarm.name_of(cluster)}:
                await swarm.crash(name)
            await swarm.advance(30)
            with trio.move_on_after(120):
                await anext(aiter(cluster.events(after=10**6)))

    with caplog.at_level(logging.WARNING):
        trio.run(main)
    assert "watch.waiting" in caplog.text
