"""What the dashboard tells an operator is true and stays current, in a real browser."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from pyswarm._api.web import server
from pyswarm._io.net import httpserver
from pyswarm.testing import LocalSwarm
from support.browser import browser, needs_chromium, shows

pytestmark = [pytest.mark.release, needs_chromium]

CARD = "[...document.querySelectorAll('.node h3 button')].find(e => e.textContent == '%s')"
QUICK = {"update_monitor": 0.5, "rollback_monitor": 0.5}


async def web(task) -> None:
    task.log(f"serving as {task.slot}")
    await trio.sleep_forever()


async def crash(task) -> int:
    task.log("no database")
    return 3


@asynccontextmanager
async def dashboard(managers=1, workers=2):
    """Yield a swarm whose first node is in rack 1 and whose others are in rack 2, and a page."""
    racks = {f"node-{n}": {"rack": str(min(n, 2))} for n in range(1, managers + workers + 1)}
    async with (
        LocalSwarm(managers, workers, labels=racks, images={"web": web, "crash": crash}) as swarm,
        swarm["node-1"].web("127.0.0.1:0") as page,
        browser(page.url) as tab,
    ):
        await tab.until(f"!!{CARD % 'node-1'}")
        yield swarm, swarm["node-1"], tab


async def create(cluster, name, **options):
    service = await cluster.services.create(name, image="web", **options)
    await eventually_runs(service, options.get("replicas", 1))
    return service


async def eventually_runs(service, count):
    with trio.fail_after(30):
        while len(await service.running()) != count:  # noqa: ASYNC110
            await trio.sleep(0.05)


async def click(tab, selector):
    await tab.until(f"!!document.querySelector({selector!r})")
    await tab.run(f"document.querySelector({selector!r}).click()")


async def search(tab, text):
    await tab.run(
        f"{{ const e = document.querySelector('#search'); e.value = {text!r};"
        "e.dispatchEvent(new Event('input')); }"
    )


async def shows_plan(tab, plan):
    lines = "[...document.querySelectorAll('#outcome :is(p, li)')].map(e => e.textContent.trim())"
    expected = sorted(line.strip() for line in str(plan).splitlines())
    await tab.until(f"`${{{lines}.sort()}}` == `${{{expected}}}`")


async def test_what_if_shows_every_line_of_the_plan_and_stays_current() -> None:
    async with dashboard() as (_, cluster, tab):
        once = {"restart_condition": "none", "constraints": ["node.hostname==node-2"]}
        await create(cluster, "export", mode="replicated-job", **once)
        await create(cluster, "ledger", **once)
        await create(
            cluster, "db", replicas=2, max_unavailable=1, constraints=["node.role==worker"]
        )
        front = await create(cluster, "front", replicas=3)
        await click(tab, "#suppose")
        await click(tab, "[aria-label='Select all of rack: 2']")
        plan = await cluster.plan(drain=["node-2", "node-3"])
        await shows_plan(tab, plan)
        missing = (f"{name}: 1 task would be missing" for name in ("export", "ledger"))
        await shows(tab, "#outcome", *missing, "db: the drain of")
        assert await tab.run("document.querySelectorAll('.leaving').length") == len(plan.stopped)

        await front.scale(12)
        await eventually_runs(front, 12)
        later = await cluster.plan(drain=["node-2", "node-3"])
        assert len(later.stopped) > len(plan.stopped)
        await shows_plan(tab, later)

        await search(tab, "node-2")  # it must not hide where the tasks would start
        assert await tab.run("document.querySelectorAll('.task.new').length") > 0
        await tab.run("window.updates = null; setTimeout(() => location.reload())")
        await tab.until("!!window.updates")
        await shows_plan(tab, later)


async def test_ten_windows_follow_the_swarm_and_a_log_each() -> None:
    async with dashboard() as (_, cluster, first), AsyncExitStack() as stack:
        service = await create(cluster, "front")
        url = f"{await first.run('location.href')}#service/front"
        tabs = [await stack.enter_async_context(first.window(url)) for _ in range(10)]
        for tab in tabs:
            await shows(tab, "#details pre", "serving as 1")
        await service.scale(2)
        for tab in tabs:
            await shows(tab, "#details", "2/2")


async def test_the_page_works_through_a_proxy_without_websockets(monkeypatch) -> None:
    monkeypatch.setattr(httpserver, "_wants_websocket", lambda headers: False)
    async with dashboard() as (_, cluster, tab):
        await create(cluster, "front")
        await click(tab, "#services button")
        await shows(tab, "#details pre", "serving as 1")


async def test_the_page_works_over_https_with_its_token(monkeypatch) -> None:
    monkeypatch.setattr(server, "is_loopback", lambda _: False)
    async with (
        LocalSwarm(1, 0, images={"web": web}) as swarm,
        swarm["node-1"].web("127.0.0.1:0") as page,
        browser(page.url) as tab,
    ):
        await create(swarm["node-1"], "front")
        await click(tab, "#services button")
        await shows(tab, "#details pre", "serving as 1")
        assert await tab.run("location.protocol") == "https:"
        socket = "new WebSocket(new URL('feed', location.href).href.replace('https', 'wss'))"
        assert await tab.run(f"new Promise(done => {socket}.onmessage = e => done(!!e.data))")
        await tab.do("Page.navigate", url=page.url.rsplit("/", 2)[0])
        await shows(tab, "body", "address contains a token")


async def test_a_pending_task_shows_every_shortage_of_every_node() -> None:
    async with dashboard(workers=3) as (_, cluster, tab):
        await create(cluster, "busy", replicas=2, reserve_memory="900MiB")
        ssd = {"constraints": ["node.labels.disk==ssd"], "reserve_memory": "512MiB"}
        picky = await cluster.services.create("picky", image="web", **ssd)
        await shows(tab, "#services", "needs node.labels.disk==ssd, which no node offers")
        await tab.run("location.hash = 'service/picky'")
        await shows(tab, "#details", "disk==ssd, each of 4 nodes", "of memory, each of 2 nodes")
        await picky.remove()

        await (await cluster.services.get("busy")).scale(1)
        await cluster.services.create(
            "gang", image="web", gang=True, replicas=9, reserve_memory="512MiB"
        )
        await shows(tab, "#services", "the gang needs room for all its tasks")
        await tab.run("location.hash = 'service/gang'")
        await shows(tab, "#details section ul", "the gang needs room for all its tasks")


async def test_scaling_updates_and_rollbacks_look_different() -> None:
    old = "document.querySelectorAll('.task.old').length"
    async with dashboard() as (_, cluster, tab):
        front = await create(cluster, "front", replicas=2, **QUICK)
        await front.scale(3)
        await shows(tab, "#services", "3/3running")
        assert await tab.run(old) == 0

        await front.update(image="crash", update_failure_action="rollback")
        await shows(tab, "#services", "3/3rolled back")
        await front.update(env={"A": "1"}, update_delay="1h", rollback_delay="1h")
        await tab.until(f"{old} == 2")
        await shows(tab, "#services", "updating")

        back = await create(cluster, "back", replicas=2, rollback_delay="1h", **QUICK)
        await back.update(env={"A": "1"})
        await back.wait_converged(timeout=30)
        await back.rollback()
        await shows(tab, "#services", "rolling back")


async def test_a_stopped_node_says_so_and_the_log_stays() -> None:
    async with dashboard(managers=3, workers=0) as (swarm, cluster, tab):
        await create(cluster, "front")
        await click(tab, "#services button")
        await shows(tab, "#details pre", "serving as 1")
        await swarm.stop("node-1")
        await shows(tab, "#trouble", "The node that serves this dashboard has stopped")
        await shows(tab, "#details", "last known state", "serving as 1")


async def test_failed_attempts_and_jobs_are_told_apart() -> None:
    async with dashboard() as (_, cluster, tab):
        await cluster.services.create("slow", image="crash", restart_delay=600)
        await click(tab, ".task.failed")
        await shows(tab, "#details", "next attempt on", "no database")

        job = {"mode": "replicated-job", "restart_condition": "none"}
        await cluster.services.create("import", image="crash", **job)
        await tab.run("location.hash = 'service/import'")
        await shows(tab, "#details h2", "importfailed")
        await shows(tab, "#details", "import.0", "no database")

        await (await create(cluster, "export", **job)).cancel()
        await tab.until("document.querySelector('#services').textContent.includes('cancelled')")
        await tab.run("location.hash = 'service/export'")
        await shows(tab, "#details .events", "export was cancelled", "export.0 is being stopped")


async def test_links_and_back_keep_the_view() -> None:
    view = "['search', 'group'].map(id => document.getElementById(id).value).join()"
    cards = "[...document.querySelectorAll('#nodes .node h3 button')].map(e => e.textContent)"
    async with dashboard() as (_, cluster, tab):
        front = await create(cluster, "front")
        (task,) = await front.tasks()
        await tab.until("!!document.querySelector('.task.running')")
        node = await cluster.nodes.get("node-3")
        for text, name in (("leader", "node-1"), (node.id[:8], "node-3")):
            await search(tab, text)
            assert await tab.run(cards) == [name]

        await search(tab, "front")
        await tab.run("group.value = ''; group.dispatchEvent(new Event('change'))")
        await click(tab, "#services button")
        await click(tab, "#details .rows button")
        await shows(tab, "#details", task.id)
        box = "document.querySelector('#search').getBoundingClientRect()"
        assert await tab.run(f"document.elementFromPoint({box}.x + 9, {box}.y + 9).id") == "search"
        link = await tab.run("location.href")
        await tab.run("history.back()")
        await shows(tab, "#details", "Combined log")
        await tab.run("history.back()")
        await tab.until("document.querySelector('#details').hidden")
        assert await tab.run(view) == "front,"

        await tab.run("location.hash = 'node/node-2'")
        await shows(tab, "#details", "rack=2")
        await front.scale(0)
        with trio.fail_after(30):
            while await cluster.tasks.list():  # noqa: ASYNC110
                await trio.sleep(0.05)
        async with tab.window(link) as other:
            await shows(other, "#details", "Not available", "Servicefront")
            assert await other.run(view) == "front,"
