"""Metrics under Docker's names, in a program's own registry and for the real Prometheus."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from urllib.error import URLError
from urllib.parse import urlsplit

import pytest
import trio
from prometheus_client import CollectorRegistry, Gauge

from pyswarm import CallableExecutor, Cluster, blocking
from pyswarm._api.web.overview import node_row
from pyswarm.model import GenericResource
from support.fetching import body_of
from support.swarms import free_ports, sleeper

# The names, types and labels that Docker 20.10 serves at its `metrics-addr`, except for
# swarm_store_lookup_latency_seconds, which pyswarm omits on purpose.
DOCKERS = {
    "swarm_node_info": ("gauge", {"node_id", "swarm_id"}),
    "swarm_node_manager": ("gauge", set()),
    "swarm_manager_leader": ("gauge", set()),
    "swarm_manager_nodes": ("gauge", {"state"}),
    "swarm_manager_tasks_total": ("gauge", {"state"}),
    "swarm_manager_services_total": ("gauge", set()),
    "swarm_manager_networks_total": ("gauge", set()),
    "swarm_manager_secrets_total": ("gauge", set()),
    "swarm_manager_configs_total": ("gauge", set()),
    "swarm_raft_transaction_latency_seconds": ("histogram", {"le"}),
    "swarm_raft_snapshot_latency_seconds": ("histogram", {"le"}),
    "swarm_dispatcher_scheduling_delay_seconds": ("histogram", {"le"}),
    "swarm_store_batch_latency_seconds": ("histogram", {"le"}),
    "swarm_store_memory_store_lock_duration_seconds": ("histogram", {"le"}),
    "swarm_store_read_tx_latency_seconds": ("histogram", {"le"}),
    "swarm_store_write_tx_latency_seconds": ("histogram", {"le"}),
}
DOCKERS_STATES = {
    *("new", "pending", "assigned", "accepted", "preparing", "ready", "starting", "running"),
    *("complete", "shutdown", "failed", "rejected", "remove", "orphaned"),
}


@pytest.mark.parametrize("own_thread", [False, True])
async def test_metrics_can_be_collected_in_process_from_any_thread(own_thread) -> None:
    async with Cluster.init(own_thread=own_thread) as cluster:
        service = await cluster.services.create("web", image="host", command=("sleep", "1000"))
        await service.wait_converged(timeout=60)
        registry = CollectorRegistry()
        registry.register(cluster.collector())
        for collect in (registry.collect, lambda: trio.to_thread.run_sync(registry.collect)):
            families = list(collect() if collect == registry.collect else await collect())
            samples = [sample for family in families for sample in family.samples]
            found = {
                one.name: (one.type, set(one.samples[0].labels)) for one in families if one.samples
            }
            assert DOCKERS.items() <= found.items()
            tasks = {
                sample.labels["state"]: sample.value
                for sample in samples
                if sample.name == "swarm_manager_tasks_total"
            }
            assert set(tasks) == DOCKERS_STATES and tasks["running"] == 1
            delays = "swarm_dispatcher_scheduling_delay_seconds_count"
            assert [one.value for one in samples if one.name == delays] == [1]
            writes = "swarm_store_write_tx_latency_seconds_count"
            assert [one.value for one in samples if one.name == writes] == [1]


async def test_the_dashboard_asks_for_metrics_that_exist(tmp_path) -> None:
    dashboard = (Path(__file__).parents[4] / "docs" / "grafana.json").read_text()
    json.loads(dashboard)
    async with Cluster.init(state_dir=tmp_path) as cluster:
        registry = CollectorRegistry()
        registry.register(cluster.collector())
        known = {name for family in registry.collect() for name in (family.name,)}
    asked = set(re.findall(r"\b(?:py)?swarm_\w+", dashboard))
    assert {name.removesuffix("_bucket") for name in asked} <= known


@pytest.mark.release
@pytest.mark.skipif(shutil.which("prometheus") is None, reason="needs prometheus")
async def test_prometheus_scrapes_the_metrics(tmp_path) -> None:
    (port,) = free_ports(1)
    ready = "swarm_manager_nodes%7Bstate%3D%22ready%22%7D"

    def query() -> list:
        try:
            url = f"http://127.0.0.1:{port}/api/v1/query?query={ready}"
            return json.loads(body_of(url, timeout=30))["data"]["result"]
        except URLError:
            return []  # Prometheus has not started yet

    async with Cluster.init() as cluster, cluster.web("127.0.0.1:0") as page:
        target = urlsplit(page.url).netloc
        (tmp_path / "prometheus.yml").write_text(
            "global: {scrape_interval: 1s}\n"
            f"scrape_configs: [{{job_name: swarm, static_configs: [{{targets: ['{target}']}}]}}]\n"
        )
        command = [
            "prometheus",
            f"--config.file={tmp_path}/prometheus.yml",
            f"--storage.tsdb.path={tmp_path}/data",
            f"--web.listen-address=127.0.0.1:{port}",
        ]
        process = await trio.lowlevel.open_process(command, stderr=subprocess.DEVNULL)
        try:
            with trio.fail_after(60):
                while not (found := await trio.to_thread.run_sync(query)):  # noqa: ASYNC110
                    await trio.sleep(0.2)
            assert found[0]["value"][1] == "1"
        finally:
            process.kill()
            await process.wait()


def assert_reported_as_down(collector):
    registry = CollectorRegistry()
    registry.register(collector)
    Gauge("orders", "A metric of the application.", registry=registry).set(3)
    samples = {one.name: one.value for family in registry.collect() for one in family.samples}
    assert samples["pyswarm_node_ready"] == samples["pyswarm_node_healthy"] == 0
    assert samples["orders"] == 3


@pytest.mark.parametrize("own_process", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_stopped_node_does_not_fail_the_scrape(own_process):
    with blocking.Cluster.init(own_process=own_process) as cluster:
        collector = cluster.collector()
    assert_reported_as_down(collector)


async def test_a_stopped_node_is_reported_as_down_while_its_loop_runs():
    async with Cluster.init() as cluster:
        collector = cluster.collector()
    assert_reported_as_down(collector)
    await trio.to_thread.run_sync(assert_reported_as_down, collector)


async def test_metrics_count_the_offered_and_the_reserved_devices() -> None:
    executor = CallableExecutor({"model": sleeper}, generic={"gpu": ["a", "b", "c"]})
    async with Cluster.init(executor=executor) as cluster:
        registry = CollectorRegistry()
        registry.register(cluster.collector())
        node = await cluster.nodes.get(cluster.node_id)
        labels = {"node_id": node.id, "node": node.hostname, "kind": "gpu"}
        for name, gpus in (("whole", 1), ("share", 0.25), ("pending", 4)):
            service = await cluster.services.create(name, image="model", generic={"gpu": gpus})
            await service.update(force=True).wait_converged(timeout=60, check=False)
        assert registry.get_sample_value("pyswarm_devices_offered", labels) == 3
        assert registry.get_sample_value("pyswarm_devices_reserved", labels) == 1.25


async def test_devices_that_are_offered_one_by_one_have_one_series_and_one_bar() -> None:
    generic = [GenericResource("gpu", names=(name,)) for name in "aba"]
    async with Cluster.init(executor=CallableExecutor(generic=generic)) as cluster:
        samples = {family.name: family.samples for family in cluster.collector().collect()}
        assert [sample.value for sample in samples["pyswarm_devices_offered"]] == [2]
        node = await cluster.nodes.get(cluster.node_id)
        assert node_row(node.value)["offers"][2:] == [("generic:gpu", 2)]
