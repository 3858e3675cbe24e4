"""The dashboard in a real browser, and its access control."""

from __future__ import annotations

import os
import ssl
import time
from dataclasses import dataclass
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import trio
from trio_websocket import open_websocket_url

from pyswarm import Cluster, Grants, blocking
from pyswarm._api.web import feed
from pyswarm.errors import InvalidArgument
from pyswarm.testing import LocalSwarm
from support.browser import HOSTILE, browser, needs_chromium, shows

CARD = "[...document.querySelectorAll('.node')].find(e => e.textContent.includes('%s'))"
SHOWN = "[...document.querySelectorAll('#services strong')].map(e => e.textContent).join(' ')"


@dataclass
class Tenant:
    password: str


async def web(task) -> None:
    task.log(HOSTILE)
    await trio.sleep_forever()


async def worker(task) -> int:
    task.log("no database at db:5432")
    return 3


async def migrate(task) -> int:
    return 0


async def screenshot(tab, name: str) -> None:
    """With ``PYSWARM_SCREENSHOTS=docs``, replace one of the manual's pictures."""
    if folder := os.environ.get("PYSWARM_SCREENSHOTS"):
        await tab.screenshot(Path(folder) / name)


async def enter(tab, id: str, value: str) -> None:
    await tab.run(
        f"{{ const e = document.getElementById({id!r}); e.value = {value!r};"
        "for (const name of ['input', 'change']) e.dispatchEvent(new Event(name)); }"
    )


@pytest.mark.release
@needs_chromium
async def test_dashboard_views_follow_the_swarm_in_a_browser() -> None:
    """One session for all views, because a browser takes seconds to start."""
    racks = {f"node-{number}": {"rack": str(number)} for number in (1, 2, 3)}
    images = {"web": web, "worker": worker, "migrate": migrate}
    async with LocalSwarm(managers=3, workers=0, labels=racks, images=images) as swarm:
        cluster = swarm["node-3"]
        create, shop = cluster.services.create, {"com.docker.stack.namespace": "shop"}
        await cluster.secrets.create("db_password", b"hunter2")
        await create(
            "shop_web", image="web", replicas=6, labels=shop, secrets=["db_password"], ports=["80"],
            reserve_memory="128MiB", limit_memory="256MiB", constraints=["node.role==manager"],
            max_unavailable="50%", grants=Grants(read=[Tenant], locks=[HOSTILE]),
        )  # fmt: skip
        await create("shop_worker", image="worker", labels=shop, restart_condition="none")
        await create("shop_migrate", image="migrate", labels=shop, mode="replicated-job")
        await create("search", image="web", reserve_memory="900GiB")
        async with cluster.web("127.0.0.1:0") as page, browser(page.url) as tab:
            await tab.until(f"{CARD % 'node-1'}?.querySelectorAll('.task.running').length == 2")
            assert await tab.run("document.querySelector('#group').value") == "rack"
            await shows(tab, "#services", "needs 900 GiB", "1/1completed", "Stack shop", "code 3")
            await screenshot(tab, "page.png")
            await check_details(tab)
            await check_search(tab)
            await check_phone(tab)
            await check_lists(tab, cluster)
            await check_changes(tab, cluster)
            await check_lost_quorum(tab, swarm)


async def check_details(tab) -> None:
    await tab.run("document.querySelector('#services .failing').click()")
    await shows(tab, "#details", "no database at db")
    await tab.run("setTimeout(() => location.reload()), 0")
    await tab.until(
        "performance.getEntriesByType('navigation')[0].type == 'reload' && !!window.updates"
    )
    await shows(tab, "#details", "no database at db")
    await tab.run("[...document.querySelectorAll('#services button')].at(-1).click()")
    settings = ("Imageweb", "80/tcp", "256 MiB memory", "node.role==manager")
    await shows(tab, "#details", *settings, f"shop_web.1 {HOSTILE}", f"shop_web.6 {HOSTILE}")
    budget = "0 of 6 replicas are unavailable, and at most 3 may be"
    await shows(tab, "#details", f"Grantsread=Tenantlock={HOSTILE}", "max_unavailable=50%", budget)
    await tab.run(f"{CARD % 'node-1'}.querySelector('h3 button').click()")
    await shows(tab, "#details", "Addressnode-1", "rack=1", "256 MiB reserved of 1 GiB", "2 tasks")
    await tab.run("document.querySelector('#close').click()")


async def check_search(tab) -> None:
    for search, only, expected in (
        ("900 gib", "", "search"),
        ("rack=2", "", "shop_web"),
        ("shop", "broken", "shop_worker"),
        ("", "jobs", "shop_migrate"),
        (HOSTILE, "", ""),
        ("", "", "search shop_worker shop_migrate shop_web"),
    ):
        await enter(tab, "search", search)
        await enter(tab, "filter", only)
        assert await tab.run(SHOWN) == expected


async def check_phone(tab) -> None:
    size = {"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": True}
    await tab.do("Emulation.setDeviceMetricsOverride", **size)
    assert await tab.run("document.documentElement.scrollWidth") == 360
    controls = "[...document.querySelectorAll('a, button, select, label, #search')]"
    assert min(filter(None, await tab.run(f"{controls}.map(e => e.offsetHeight)"))) >= 44
    name = "getComputedStyle(document.querySelector('#waiting .task'), '::after').content"
    assert "search.1" in await tab.run(name)
    await tab.do("Emulation.clearDeviceMetricsOverride")


async def check_lists(tab, cluster) -> None:
    await cluster.objects(Tenant).create("acme", Tenant("hunter2"), labels={"note": HOSTILE})
    await cluster.credentials.create("reports", Grants(locks=[HOSTILE], monitor=True))
    async with cluster.lock("report"):
        for name, *texts in (
            ("networks", "ingress"),
            ("secrets", "db_password", "shop_web"),
            ("configs", "There are no configs"),
            ("objects", "acme", "Tenant", HOSTILE),
            ("locks", "report", "held", "on node-3"),
            ("credentials", "reports", f"lock={HOSTILE}, monitor"),
        ):
            await tab.run(f"location.hash = {name!r}")
            await shows(tab, "#list", *texts)
            assert "hunter2" not in await tab.run(f"fetch('list/{name}').then(r => r.text())")
    await tab.run("location.hash = 'overview'")


async def check_changes(tab, cluster) -> None:
    node = await cluster.nodes.get("node-3")
    await node.label(rack=HOSTILE)
    await shows(tab, "#nodes", HOSTILE)
    await node.label(rack="3")
    await tab.run("document.querySelector('#suppose').click()")
    await tab.run(f"{CARD % 'node-1'}.click()")
    await shows(tab, "#outcome", "2 tasks would stop, and 2 would start")
    for name in ("node-1", "node-2", "node-2"):  # a second click loses a node
        await tab.run(f"{CARD % name}.click()")
    await shows(tab, "#outcome", "1 of 3 managers would be left")
    await tab.run("document.querySelector('#suppose').click()")
    await (await cluster.nodes.get("node-1")).drain()
    running = f"{CARD}.querySelectorAll('.task.running').length"
    await tab.until(f"{running % 'node-2'} == 3 && {running % 'node-1'} == 0")


async def check_lost_quorum(tab, swarm) -> None:
    """Both a dashboard that was open and one that starts afterwards show the state as outdated."""

    async def check() -> None:
        managers = "1 of 3 managers reachable: node-3. Unreachable: node-1, node-2."
        await shows(tab, "#trouble", "lost quorum", managers)
        shown_at = await tab.run("Date.parse(document.querySelector('#trouble time').dateTime)")
        assert abs(shown_at / 1000 - crashed_at) < 10
        await shows(tab, "#summary", "Unknown 3 of 3 nodes were ready")
        assert not await tab.run("document.querySelectorAll('.task.running').length")
        await screenshot(tab, "no-quorum.png")
        await tab.run(f"{CARD % 'node-2'}.querySelector('.task').click()")
        await shows(tab, "#details", "was running on node-2")

    await swarm.crash("node-1")
    await swarm.crash("node-2")
    crashed_at = time.time()
    await check()
    async with swarm["node-3"].web("127.0.0.1:0") as page:
        await tab.do("Page.navigate", url=page.url)
        await tab.until(f"location.href == {page.url!r} && !!window.updates")
        await check()
        await swarm.restart("node-1")
        await tab.until("document.querySelector('#trouble').hidden")


@pytest.mark.release
@needs_chromium
async def test_dashboard_shows_health_check_output_of_a_starting_task() -> None:
    check = {"test": f"echo '{HOSTILE}'; exit 7", "interval": "50ms", "retries": 100_000}
    async with Cluster.init() as cluster, cluster.web("127.0.0.1:0") as page:
        run = ["sleep", "600"]
        await cluster.services.create("ill", image="host", command=run, healthcheck=check)
        async with browser(page.url) as tab:
            await tab.until("!!document.querySelector('.node .task')")
            await tab.run("document.querySelector('.node .task').click()")
            said = f"of 100000 failed: exit code 7: {HOSTILE}"
            await tab.until(f"document.querySelector('#details').textContent.includes('{said}')")


@pytest.mark.release
@needs_chromium
async def test_dashboard_reconnects_after_its_node_restarts(tmp_path) -> None:
    state_dir, shown = tmp_path / "state", "document.querySelectorAll('.node[data-id]').length == 1"
    trouble = "document.querySelector('#trouble')"
    async with browser("about:blank") as tab:
        async with Cluster.init(state_dir=state_dir) as cluster, cluster.web("127.0.0.1:0") as page:
            await tab.do("Page.navigate", url=page.url)
            await tab.until(shown)
        await tab.until(f"!{trouble}.hidden")
        address = page.url.split("/")[2]
        async with Cluster.open(state_dir) as cluster, cluster.web(address):
            await tab.until(f"{trouble}.hidden && {shown}")


@pytest.mark.release
@needs_chromium
async def test_a_viewer_beyond_the_limit_sees_the_reason_until_there_is_room(monkeypatch) -> None:
    monkeypatch.setattr(feed, "VIEWERS_MAX", 0)
    async with (
        LocalSwarm(managers=1, workers=0) as swarm,
        swarm["node-1"].web("127.0.0.1:0") as page,
        browser(page.url) as tab,
    ):
        await shows(tab, "#trouble", "0 dashboards are open")
        monkeypatch.undo()
        await tab.until(f"!!{CARD % 'node-1'}")


def test_dashboard_rejects_foreign_hosts_methods_and_paths() -> None:
    """A foreign ``Host`` header is what a DNS rebinding attack would send."""

    async def main() -> None:
        async with Cluster.init() as cluster, cluster.web("127.0.0.1:0") as page:

            def status(path: str, **options) -> int:
                try:
                    with urlopen(Request(page.url + path, **options), timeout=30) as answer:
                        assert "default-src 'none'" in answer.headers["Content-Security-Policy"]
                        return answer.status
                except HTTPError as error:
                    with error:
                        return error.code

            async def ask(path: str, **options) -> int:
                return await trio.to_thread.run_sync(lambda: status(path, **options))

            assert await ask("") == 200
            assert await ask("", headers={"Host": "evil.example"}) == 403
            assert await ask("", headers={"Host": "[::1"}) == 403
            assert await ask("x" * 300 + ".js") == 404
            assert await ask("", method="POST", data=b"") == 405
            assert await ask("server.py") == 404
            assert await ask("%2e%2e/server.py") == 404
            assert await ask("list/passwords") == 404
            assert await ask("whatif?drain=nobody") == 404
            assert await ask("whatif?scale=web") == 400

    trio.run(main)


async def test_only_the_dashboards_own_pages_get_its_feed_as_a_websocket() -> None:
    async with Cluster.init() as cluster, cluster.web("127.0.0.1:0") as page:
        url, origin = f"ws{page.url[4:]}feed", page.url.rsplit("/", 2)[0]
        for count in 0, 400:  # a frame has three ways to give its length
            pending = {"constraints": ["node.role==worker"], "replicas": count}
            await cluster.services.create(f"web{count}", image="host", command="true", **pending)
            async with open_websocket_url(url, extra_headers=[("Origin", origin)]) as socket:
                assert await socket.get_message() == feed.HEARTBEAT.decode()
                while f"web{count}" not in await socket.get_message():
                    pass
        async with open_websocket_url(url, extra_headers=[("Origin", origin)]) as socket:
            await socket.get_message()
            assert len(await socket.get_message()) > 2**16
        headers = {"Origin": "http://evil.example", "Upgrade": "websocket"}
        foreign = Request(f"{page.url}feed", headers={**headers, "Sec-WebSocket-Key": "a2V5"})
        with await trio.to_thread.run_sync(lambda: urlopen(foreign, timeout=30)) as answer:
            assert answer.status == 200  # without CORS headers, so a browser withholds it


async def test_on_loopback_only_metrics_need_no_token_and_it_survives_a_restart(tmp_path) -> None:
    def status(url: str) -> int:
        try:
            with urlopen(url, timeout=30) as answer:
                return answer.status
        except HTTPError as error:
            with error:
                return error.code

    tokens = []
    for name in "one", "one", "other":
        async with (
            Cluster.open_or_init(tmp_path / name) as cluster,
            cluster.web("127.0.0.1:0") as page,
        ):
            root, token, _ = page.url.rsplit("/", 2)
            tokens.append(token)
            paths = "", "feed", "list/secrets", "service-log/web", "metrics", f"{token}/"
            found = [await trio.to_thread.run_sync(status, f"{root}/{path}") for path in paths]
            assert found == [404, 404, 404, 404, 200, 200]
    assert tokens[0] == tokens[1] != tokens[2]


def test_a_client_opens_the_dashboard_while_its_node_is_down(tmp_path) -> None:
    with (
        blocking.Cluster.open_or_init(tmp_path, shared=True) as node,
        blocking.Cluster.connect(tmp_path) as client,
    ):
        node.close()
        with client.web("127.0.0.1:0") as page, urlopen(page.url, timeout=30) as answer:
            assert answer.status == 200


def test_non_loopback_dashboard_requires_tls_and_a_token() -> None:
    async def main() -> None:
        async with Cluster.init() as cluster, cluster.web("0.0.0.0:0") as page:
            assert page.url.startswith("https://")
            token = page.url.split("/")[3]
            assert len(token) >= 24 and token not in repr(page)
            port = page.url.split("/")[2].rpartition(":")[2]
            trusting = ssl.create_default_context()
            trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE

            def status(path: str) -> int:
                url = f"https://127.0.0.1:{port}/{path}"
                try:
                    return urlopen(url, timeout=30, context=trusting).status
                except HTTPError as error:
                    with error:
                        return error.code

            assert await trio.to_thread.run_sync(status, "") == 404
            assert await trio.to_thread.run_sync(status, "metrics") == 404
            assert await trio.to_thread.run_sync(status, f"{token}/") == 200
            assert await trio.to_thread.run_sync(status, f"{token}/metrics") == 200

    trio.run(main)


async def test_wrong_addresses_are_refused_before_anything_is_served(tmp_path) -> None:
    async with Cluster.init() as cluster:
        for address, options in (
            ("somewhere:80", {}),
            ("", {}),
            ("0.0.0.0:0", {"token": "short"}),
            ("127.0.0.1:0", {"token": ""}),
            ("127.0.0.1:0", {"certificate": (tmp_path / "no.pem", tmp_path / "no.key")}),
        ):
            with pytest.raises(InvalidArgument):
                async with cluster.web(address, **options):
                    pass
