"""Commands select and print exactly what their options say."""

from __future__ import annotations

from dataclasses import dataclass

import click

from pyswarm import Cluster
from pyswarm.cli.commands import pyswarm
from support.commands import daemons, data, home as home, run


@dataclass
class Database:
    size: int


async def test_repeated_label_filters_must_all_match() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        for name, labels in (("a", "team=shop -l env=test"), ("b", "team=shop"), ("c", "env=test")):
            await run(f"service create -d --name {name} --replicas 0 -l {labels} sleeps")
        for filters, names in (
            ("label=team=shop -f label=env=test", ["a"]),
            ("label=team -f label=env", ["a"]),
            ("label=team=shop -f label=team=bank", []),
            ("label=env -f name=a -f name=b", ["a"]),
        ):
            assert [row["name"] for row in await data(f"service ls -f {filters}")] == names


async def test_a_node_label_is_removed_as_it_was_added() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        await run("node update --label-add a=1 --label-add b=2 self")
        assert "no label a=2" in (await run("node label self --rm a=2", 1)).stderr
        assert "both removed and added" in (await run("node label self a=2 --rm a", 1)).stderr
        await run("node update --label-rm a=1 self")
        await run("node label self --rm b=2")
        assert (await data("node ls"))[0]["labels"] == {}


async def test_objects_and_locks_take_a_template(tmp_path) -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        async with Cluster.connect(f"unix://{tmp_path}/pyswarm/control.sock") as cluster:
            await cluster.objects(Database).create("orders", Database(3))
            async with cluster.lock("migrate"):
                for line, output in (
                    ("lock ls --format '{{.Name}} {{.State}}'", "migrate held"),
                    ("objects --format '{{.Kind}} {{.Spec}}'", 'Database {"size": 3}'),
                    ("objects Database orders --format '{{.Spec.size}}'", "3"),
                ):
                    assert (await run(line)).stdout == f"{output}\n"


def test_every_command_that_lists_or_inspects_takes_a_template() -> None:
    def without_format(command: click.Command, path: str):
        if isinstance(command, click.Group):
            context = click.Context(command)
            for name in command.list_commands(context):
                yield from without_format(command.get_command(context, name), f"{path} {name}")
        elif command.name in ("ls", "ps", "inspect", "services", "objects") and not any(
            "--format" in option.opts for option in command.params
        ):
            yield path

    assert list(without_format(pyswarm, "pyswarm")) == []
