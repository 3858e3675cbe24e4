"""The page in a real browser, and who may read it."""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import trio

from browser import CHROMIUM, browser
from pyswarm import Cluster
from pyswarm.errors import InvalidArgument
from pyswarm.testing import LocalSwarm

HOSTILE = "<img src=x onerror=alert(1)>"


needs_chromium = pytest.mark.skipif(not CHROMIUM, reason="needs chromium")


@needs_chromium
async def test_a_browser_follows_the_swarm(tmp_path) -> None:
    """Tasks move, hostile text stays text, and a broken service tells its reason in one click."""
    racks = {f"node-{number}": {"rack": str(number)} for number in (1, 2, 3)}

    async def web(task) -> None:
        task.log(HOSTILE)
        await trio.sleep_forever()

    async def worker(task) -> int:
        task.log("no database at db:5432")
        return 3

    images = {"web": web, "worker": worker}
    async with LocalSwarm(managers=3, workers=0, labels=racks, images=images) as swarm:
        cluster = swarm["node-2"]
        await cluster.services.create("shop_web", image="web", replicas=6)
        await cluster.services.create("shop_worker", image="worker", restart_condition="none")
        await cluster.services.create("search", image="web", constraints=["node.labels.disk==ssd"])
        async with swarm["node-3"].web("127.0.0.1:0") as page, browser(page.url) as tab:
            cards = "[...document.querySelectorAll('.node')]"
            card = f"{cards}.find(e => e.textContent.includes('%s'))"
            squares = f"{card}?.querySelectorAll('.task.running').length"
            await tab.until(f"{squares % 'node-1'} == 2")
            assert await tab.run("document.querySelector('#group').value") == "rack"
            await tab.until("document.querySelectorAll('#services .broken').length == 2")

            await tab.run("document.querySelectorAll('#services .broken')[1].click()")
            reason = "document.querySelector('#details')?.textContent.includes('no database at db')"
            await tab.until(reason)
            await tab.run("setTimeout(() => location.reload()), 0")
            await tab.until(
                f"performance.getEntriesByType('navigation')[0].type == 'reload' && {reason}"
            )
            for_docs = os.environ.get("PYSWARM_SCREENSHOT")
            await tab.screenshot(Path(for_docs) if for_docs else tmp_path / "page.png")

            await tab.run(f"{card % 'node-1'}.querySelector('h3 button').click()")
            await tab.until("document.querySelector('#details').textContent.includes('2 tasks')")
            await (await cluster.nodes.get("node-3")).label(rack=HOSTILE)
            await tab.until(f"document.querySelector('#nodes').textContent.includes('{HOSTILE}')")
            assert not await tab.run("document.querySelectorAll('img').length")

            await tab.run("document.querySelector('#suppose').click()")
            await tab.run(f"{card % 'node-1'}.click()")
            supposed = "document.querySelector('#outcome').textContent"
            await tab.until(f"{supposed}.includes('2 tasks would stop, 2 would start')")
            for name in ("node-1", "node-2", "node-2"):  # a second click loses a node
                await tab.run(f"{card % name}.click()")
            await tab.until(f"{supposed}.includes('1 of 3 managers would be left')")
            await tab.run("document.querySelector('#suppose').click()")

            node = await cluster.nodes.get("node-1")
            await node.drain()
            await tab.until(f"{squares % 'node-2'} == 3 && {squares % 'node-1'} == 0")


@needs_chromium
async def test_a_task_that_starts_tells_what_its_health_check_says() -> None:
    check = {"test": f"echo '{HOSTILE}'; exit 7", "interval": "50ms", "retries": 100_000}
    async with Cluster.init() as cluster, cluster.web("127.0.0.1:0") as page:
        run = ["sleep", "600"]
        await cluster.services.create("ill", image="host", command=run, healthcheck=check)
        async with browser(page.url) as tab:
            await tab.until("!!document.querySelector('.node .task')")
            await tab.run("document.querySelector('.node .task').click()")
            said = f"of 100000 failed: exit code 7: {HOSTILE}"
            await tab.until(f"document.querySelector('#details').textContent.includes('{said}')")


@needs_chromium
async def test_the_page_connects_again_after_its_node_was_restarted(tmp_path) -> None:
    state_dir, shown = tmp_path / "state", "document.querySelectorAll('.node[data-id]').length == 1"
    trouble = "document.querySelector('#trouble')"
    async with browser("about:blank") as tab:
        async with Cluster.init(state_dir=state_dir) as cluster, cluster.web("127.0.0.1:0") as page:
            await tab.do("Page.navigate", url=page.url)
            await tab.until(shown)
        await tab.until(f"!{trouble}.hidden")
        address = page.url.removeprefix("http://").rstrip("/")
        async with Cluster.open(state_dir) as cluster, cluster.web(address):
            await tab.until(f"{trouble}.hidden && {shown}")


def test_reads_only_what_is_meant_for_it() -> None:
    """Another site that was pointed at this address, another method, and another path."""

    async def main() -> None:
        async with Cluster.init() as cluster, cluster.web("127.0.0.1:0") as page:

            def status(path: str, **options) -> int:
                try:
                    with urlopen(Request(page.url + path, **options), timeout=30) as answer:
                        assert "default-src 'none'" in answer.headers["Content-Security-Policy"]
                        return answer.status
                except HTTPError as error:
                    return error.code

            async def ask(path: str, **options) -> int:
                return await trio.to_thread.run_sync(lambda: status(path, **options))

            assert await ask("") == 200
            assert await ask("", headers={"Host": "evil.example"}) == 403
            assert await ask("", method="POST", data=b"") == 405
            assert await ask("server.py") == 404
            assert await ask("%2e%2e/server.py") == 404
            assert await ask("whatif?drain=nobody") == 404
            assert await ask("whatif?scale=web") == 400

    trio.run(main)


def test_beyond_this_host_the_address_is_secret_and_encrypted() -> None:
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
            ("127.0.0.1:0", {"certificate": (tmp_path / "no.pem", tmp_path / "no.key")}),
        ):
            with pytest.raises(InvalidArgument):
                async with cluster.web(address, **options):
                    pass
