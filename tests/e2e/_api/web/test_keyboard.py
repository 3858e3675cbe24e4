"""The dashboard of a large swarm, used with the keyboard alone in a real browser."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm.testing import LocalSwarm
from support.browser import CHROMIUM, browser

pytestmark = [pytest.mark.release, pytest.mark.skipif(not CHROMIUM, reason="needs chromium")]

FOCUSED = """(e => e.matches('.task') ? e.title.split(':')[0]
    : e.id ? `#${e.id}` : e.matches('a, button') ? (e.querySelector('strong') ?? e).textContent
    : e.tagName)(document.activeElement)"""
IS_UNCOVERED = """(e => { const box = e.getBoundingClientRect();
    return e.contains(document.elementFromPoint(box.x + 5, box.y + box.height / 2));
    })(document.activeElement)"""
NEXT_FRAMES = "new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))"
HEADER = [
    "Overview",
    "Networks",
    "Secrets",
    "Configs",
    "Objects",
    "Locks",
    "Credentials",
    "#search",
]


async def idle(task) -> None:
    await trio.sleep_forever()


@asynccontextmanager
async def dashboard(services: int, nodes: int):
    """Each of the services s0, s1 … has a task on node-1, and each stack has ten of them."""
    labels = {f"node-{number + 1}": {"rack": str(number // 5)} for number in range(nodes)}
    async with LocalSwarm(1, nodes - 1, labels=labels, images={"idle": idle}) as swarm:
        cluster = swarm["node-1"]
        for number in range(services):
            stack = {"com.docker.stack.namespace": f"stack{number // 10}"}
            await create(cluster, f"s{number}", labels=stack)
        async with cluster.web("127.0.0.1:0") as page, browser(page.url) as tab:
            await tab.until(f"document.querySelectorAll('.task.running').length == {services}")
            yield cluster, tab


async def create(cluster, name, constraint="node.hostname==node-1", **options):
    return await cluster.services.create(name, image="idle", constraints=[constraint], **options)


async def visit(tab, *keys: str) -> list[str]:
    """Return what has the focus after each key."""
    visited = []
    for key in keys:
        await tab.press(key)
        visited.append(await tab.run(FOCUSED))
    return visited


async def focus_moves_to(tab, name: str) -> None:
    await tab.until(f"{FOCUSED} == {name!r}")


async def test_every_region_is_a_few_keys_away_with_500_services() -> None:
    async with dashboard(500, 30) as (_, tab):
        regions = ["INPUT", "#filter", "s0", "#group", "#suppose", "node-1"]
        assert await visit(tab, *["Tab"] * 14) == HEADER + regions

        keys = ("ArrowRight", "ArrowRight", "End", "ArrowRight", "ArrowLeft", "Home", "ArrowLeft")
        tasks = ["s0.1", "s1.1", "s499.1", "s499.1", "s498.1", "node-1", "node-1"]
        assert await visit(tab, *keys) == tasks
        keys = ("End", "ArrowUp", "PageUp", "Home", "ArrowRight", "ArrowDown", "Home")
        nodes = ["node-30", "node-29", "node-19", "node-1", "s0.1", "node-2", "node-1"]
        assert await visit(tab, *keys) == nodes

        # The node's details list its 500 tasks.
        assert await visit(tab, "Enter", "Tab", "Tab") == ["#details", "#close", "s0.1"]
        keys = ("End", "ArrowUp", "Shift+Tab", "Tab", "Escape")
        assert await visit(tab, *keys) == ["s499.1", "s498.1", "#close", "s498.1", "node-1"]

        await tab.press("Shift+Tab", "Enter", "Tab")  # the preview covers the end of the page
        for key in ("End", *["ArrowUp"] * 29, *["ArrowDown"] * 29):
            await tab.press(key)
            assert await tab.run(IS_UNCOVERED)
        assert await visit(tab, "Tab", "Escape") == ["#really", "#suppose"]

        await tab.press("Shift+Tab", "Shift+Tab")
        keys = ("ArrowUp", "PageDown", "ArrowUp", "ArrowDown", "End", "ArrowDown", "Control+Home")
        assert await visit(tab, *keys) == ["s0", "s10", "s9", "s10", "s499", "s499", "s499"]
        assert await visit(tab, "Tab", "Shift+Tab") == ["#group", "s499"]


async def test_the_focus_survives_changes_of_the_services() -> None:
    async with dashboard(40, 1) as (cluster, tab):
        assert (await visit(tab, "/", "Tab", "Tab", "Tab", "End", "PageUp"))[-1] == "s29"
        await tab.run(NEXT_FRAMES)
        await (await cluster.services.get("s29")).update(constraints=["node.role==worker"])
        await tab.until("document.querySelector('#services strong').textContent == 's29'")
        assert await tab.run(FOCUSED) == "s29" and await tab.run(IS_UNCOVERED)

        await (await cluster.services.get("s29")).remove()
        await focus_moves_to(tab, "s20")
        await tab.run("scrollTo(0, 0)")  # a user who scrolls away is not pulled back
        await tab.run(NEXT_FRAMES)
        await (await cluster.services.get("s20")).remove()
        await focus_moves_to(tab, "s21")
        assert await tab.run("scrollY") == 0
        assert await visit(tab, "End", "Enter") == ["s39", "#details"]
        await (await cluster.services.get("s39")).remove()
        await tab.until("document.querySelectorAll('#services button').length == 37")
        assert await visit(tab, "Escape") == ["s38"]

        # A search hides the list's tab stop, and must not take the focus from the search box.
        assert set(await visit(tab, "/", "s", "1", "x", "Backspace")) == {"#search"}
        assert await visit(tab, "Escape", "Escape") == ["#search", "s38"]
        await tab.press("/", "s", "1", "7")
        keys = ["Tab"] * 6 + ["ArrowRight"]
        assert (await visit(tab, *keys))[2:] == ["s17", "#group", "#suppose", "node-1", "s17.1"]

        await tab.press(*["Shift+Tab"] * 3)
        await (await cluster.services.get("s17")).remove()
        await focus_moves_to(tab, "#services")
        await create(cluster, "s170")
        await focus_moves_to(tab, "s170")


async def test_the_focus_survives_changes_of_nodes_and_tasks() -> None:
    async with dashboard(5, 2) as (cluster, tab):
        assert (await visit(tab, "/", *["Tab"] * 6, "ArrowRight", "ArrowRight"))[-1] == "s1.1"
        await (await cluster.nodes.get("node-1")).label(rack="9")
        await tab.until("document.querySelector('.node[data-id] button').textContent == 'node-2'")
        assert await tab.run(FOCUSED) == "s1.1"
        await (await cluster.services.get("s1")).remove()
        await focus_moves_to(tab, "s2.1")

        await create(cluster, "late", "node.labels.disk==ssd", replicas=2)
        await tab.until("document.querySelectorAll('#waiting .task').length == 2")
        assert await visit(tab, "Home", "ArrowUp", "ArrowUp") == ["node-1", "node-2", "late.1"]
        await (await cluster.nodes.get("node-2")).label(disk="ssd")
        await tab.until("document.querySelector('#waiting').hidden")
        assert await visit(tab, "Shift+Tab", "Tab", "Home") == ["#suppose", "late.1", "node-2"]

        keys = ("End", "Enter", "Tab", "Tab", "ArrowDown")
        assert (await visit(tab, *keys))[-1] == "s2.1"  # in the details, which are redrawn whole
        await (await cluster.services.get("s0")).remove()
        await tab.until("document.querySelectorAll('#details .rows button').length == 3")
        assert await tab.run(FOCUSED) == "s2.1"
        await (await cluster.services.get("s2")).remove()
        await focus_moves_to(tab, "s3.1")

        # Escape returns to the row that opened the details last.
        keys = ("Shift+Tab", "Shift+Tab", "Home", "Enter", "Escape")
        assert (await visit(tab, *keys))[1:] == ["node-1", "node-2", "#details", "node-2"]
