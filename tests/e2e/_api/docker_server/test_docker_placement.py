"""Placement features that Docker Swarm lacks, used through the docker CLI.

The daemons are real processes, and run their tasks as processes.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from click.testing import CliRunner, Result

from pyswarm.blocking import Cluster
from pyswarm.cli.commands import pyswarm
from pyswarm.errors import FailedPrecondition
from support.docker_cli import HAS_CLI, NEEDS_CLI, PATIENCE_S, Cli, join, opened

pytestmark = pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI)

SHOP = """\
services:
  cache:
    image: redis
    deploy: {placement: {constraints: ["node.labels.ram >= 32"]}}
  web:
    image: nginx
    deploy: {replicas: 2, placement: {constraints: ["services == cache"]}}
  batch:
    image: nginx
    deploy: {placement: {constraints: ["services not in (cache, web)"]}}
"""
PLACES = "--format '{{.Name}} {{.Node}}' --filter desired-state=running"


@pytest.fixture(scope="module")
def cli() -> Iterator[Cli]:
    """A manager with little memory, and a worker with more."""
    with opened() as found:
        found("n2", "swarm init --listen-addr 127.0.0.2:0 --advertise-addr 127.0.0.2")
        join(found, "n3", "worker")
        found("n2", "node update --label-add ram=8 node-2")
        found("n2", "node update --label-add ram=64 --label-add gpu node-3")
        yield found


@pytest.mark.long
def test_extended_constraints_work_through_the_docker_cli(cli: Cli) -> None:
    wrong = cli.try_("n2", "service create --constraint 'node.labels.ram in 8, 64' nginx")
    assert "at character 20 of 'node.labels.ram in 8, 64'" in wrong.stderr
    assert "did you mean node.labels.ram in (8, 64)" in wrong.stderr
    where = "--constraint 'node.labels.ram in (16, 64)' --constraint 'node.hostname in (node-*)'"
    cli("n2", f"service create --name big {where} --constraint 'node.labels.gpu exists' nginx")
    assert cli("n2", f"service ps big {PLACES}") == "big.1 node-3"
    cli("n2", "service update --constraint-rm 'node.labels.ram in (16, 64)' big")
    shown = cli("n2", "service inspect big --format '{{.Spec.TaskTemplate.Placement.Constraints}}'")
    assert shown == "[node.hostname in (node-*) node.labels.gpu exists]"
    cli("n2", "service rm big")


@pytest.mark.long
def test_restart_delay_grows_with_repeated_failures(cli: Cli) -> None:
    cli("n2", "service create -d --name crash busybox sh -c 'exit 3'")
    note = "failed 2 times, next try in 7 s"
    cli.until("n2", "service ps crash --no-trunc --format '{{.Error}}'", lambda text: note in text)
    with Cluster.connect(cli.folder / "n2" / "control.sock") as cluster:
        (explained,) = cluster.explain("crash")
        assert explained.note.startswith("failed 2 times, next try ")
    cli("n2", "service rm crash")


@pytest.mark.long
def test_start_first_drain_keeps_a_task_until_its_replacement_runs(cli: Cli) -> None:
    """A node label enables start-first. The task stays while its replacement cannot be placed."""
    cli("n2", "service create --name steady --constraint node.labels.gpu==yes -d nginx")
    where = "--label-add gpu=yes --label-add pyswarm.drain.order=start-first"
    cli("n2", f"node update {where} node-3")
    cli.until("n2", f"service ps steady {PLACES}", lambda text: text == "steady.1 node-3")
    with Cluster.connect(cli.folder / "n2" / "control.sock") as cluster:
        # Only a running task is kept.
        cluster.services.get("steady").wait_converged(timeout=PATIENCE_S)
        node = cluster.nodes.get("node-3")
        with pytest.raises(FailedPrecondition, match=r"steady\.1 stays, as its replacement cannot"):
            node.drain(wait=True, timeout=PATIENCE_S)
        (old,) = cluster.tasks.running(service="steady")
        cli("n2", "node update --label-add gpu=yes node-2")
        node.drain(wait=True, timeout=PATIENCE_S)
        (new,) = cluster.tasks.running(service="steady")
        assert new.value.takes_over == old.id
        node.activate()
    cli("n2", "service rm steady")


@pytest.mark.long
def test_rebalance_command_plans_and_moves_tasks(cli: Cli) -> None:
    def rebalance(words: str) -> Result:
        socket = cli.folder / "n2" / "control.sock"
        return CliRunner().invoke(pyswarm, ["--on", str(socket), "rebalance", *words.split()])

    cli("n2", "node update --availability pause node-3")
    cli("n2", "service create --name even --replicas 4 nginx")
    cli("n2", "node update --availability active node-3")
    planned = rebalance("--dry-run").output.splitlines()
    assert planned[0] == (
        "even.4: node-2 -> node-3 (node-3 has 0 other tasks of the service, node-2 has 3)"
    )
    assert len(planned) == 2
    assert cli("n2", f"service ps even {PLACES}").count("node-3") == 0
    made = rebalance("even")
    assert (made.exit_code, made.output.count("moved  even.")) == (0, 2), made.output
    assert cli("n2", f"service ps even {PLACES}").count("node-3") == 2
    assert rebalance("").output == "every task is where it would be placed now\n"
    cli("n2", "service rm even")


@pytest.mark.long
def test_stack_affinities_decide_placement(cli: Cli) -> None:
    cli("n2", "stack deploy --detach=false --resolve-image never -c - shop", stdin=SHOP)
    places = cli("n2", f"stack ps shop {PLACES}").splitlines()
    assert sorted(places) == [
        "shop_batch.1 node-2",
        "shop_cache.1 node-3",
        "shop_web.1 node-3",
        "shop_web.2 node-3",
    ]
    cli("n2", "stack rm shop")
