"""Objects render as HTML tables in a notebook, with users' text escaped."""

from __future__ import annotations

from pyswarm import Cluster, Drain


async def test_objects_plans_and_explanations_are_tables() -> None:
    async with Cluster.init(name="node-1") as cluster:
        nasty = "<b>x</b>"
        await cluster.nodes.list()
        await (await cluster.nodes.get("node-1")).label(note=nasty)
        service = await cluster.services.create("web", image="host", command=("sleep", "100"))
        await service.wait_converged(timeout=60)

        nodes = (await cluster.nodes.list())._repr_html_()
        assert nodes.startswith("<table>") and "node-1" in nodes
        assert "note=&lt;b&gt;x&lt;/b&gt;" in nodes and nasty not in nodes
        assert "running" in (await service.tasks())._repr_html_()
        assert "web" in service._repr_html_()
        (explanation,) = await service.explain()
        assert "chosen: " in explanation._repr_html_()
        plan = await cluster.plan(Drain("node-1"))
        assert "no suitable node" in plan._repr_html_()


async def test_tables_show_control_characters_as_escapes() -> None:
    async with Cluster.init() as cluster:
        (node,) = await cluster.nodes.list()
        await node.label(note="é\x1b\u202e")
        assert r"note=é\x1b\u202e" in node._repr_html_()
