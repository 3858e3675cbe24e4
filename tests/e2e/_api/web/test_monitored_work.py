"""Every monitor reports singletons and partitions in trouble, from every kind of manager."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from urllib.error import URLError
from urllib.parse import quote

import pytest
import trio
from prometheus_client import CollectorRegistry, generate_latest

from pyswarm import Cluster, Daemon, Grants
from support.browser import HOSTILE, browser, needs_chromium, shows
from support.fetching import body_of
from support.swarms import WAIT_S, free_ports, until

pytestmark = pytest.mark.release

DOCS = Path(__file__).parents[4] / "docs"
PROBLEMS = {"work-failing": 2, "work-stuck": 1, "work-unowned": 1}
MESSAGES = (
    "singleton billing: its function keeps failing",
    "partitions orders: partition 2 keeps failing",
    "was cancelled but still runs",
    "singleton mailer: no process has run it",
)
MAILER = """
import os, sys, time
from pyswarm.blocking import Cluster
with Cluster.connect(sys.argv[1], write=True) as cluster:
    with cluster.singleton("mailer", lambda lease: os._exit(0), ttl=2):
        time.sleep(600)
"""


@asynccontextmanager
async def running(*command):
    async with trio.open_nursery() as nursery:
        run = partial(trio.run_process, [*map(str, command)], stderr=subprocess.DEVNULL)
        await nursery.start(run)
        yield
        nursery.cancel_scope.cancel()


async def fetch(url: str) -> str:
    return (await trio.to_thread.run_sync(body_of, url, WAIT_S)).decode()


def collected(cluster):
    registry = CollectorRegistry()
    registry.register(cluster.collector())
    return partial(trio.to_thread.run_sync, lambda: generate_latest(registry).decode())


async def reports(scrape, expected: dict[str, int]) -> bool:
    text = await scrape()
    found = re.findall(r'pyswarm_problems{code="(.*?)",severity="error"} (\d+)', text)
    assert "\npyswarm_node_ready 1.0" in text
    assert f"\npyswarm_swarm_healthy {not found:.1f}" in text
    return {code: int(count) for code, count in found} == expected


async def status(address: str, *flags: str):
    command = [sys.executable, "-m", "pyswarm", "--on", address, "status", *flags]
    return await trio.run_process(command, capture_stdout=True, check=False)


@asynccontextmanager
async def prometheus(folder: Path, urls: list[str]):
    """Scrape the dashboards with the manual's alert; yield a function that counts a query's
    series."""
    (alert,) = re.findall(r"`(pyswarm_swarm_healthy.*?)`", (DOCS / "how-to/monitor.md").read_text())
    rules = {
        "groups": [{"name": "swarm", "rules": [{"alert": "Sick", "expr": alert, "for": "5s"}]}]
    }
    targets = [url.split("/")[2] for url in urls]
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "swarm", "static_configs": [{"targets": targets}]}],
    }
    (folder / "rules.yml").write_text(json.dumps(rules))
    (folder / "prometheus.yml").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"

    async def has_series(query: str, count: int) -> bool:
        with suppress(URLError):  # Prometheus has not started yet
            answer = await fetch(f"http://{address}/api/v1/query?query={quote(query)}")
            return len(json.loads(answer)["data"]["result"]) == count
        return False

    files = f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data"
    async with running("prometheus", *files, f"--web.listen-address={address}"):
        yield has_series


@needs_chromium
@pytest.mark.skipif(shutil.which("prometheus") is None, reason="needs prometheus")
async def test_every_monitor_reports_work_in_trouble_until_it_has_recovered(tmp_path) -> None:
    """``work-unowned`` begins, and ``work-failing`` ends, without any change of the store."""
    repaired, has_started = trio.Event(), trio.Event()

    async def bill(lease):
        if not repaired.is_set():
            raise OSError(HOSTILE)
        await trio.sleep_forever()

    async def consume(partition, lease):
        if partition == 2:
            await bill(lease)
        await trio.sleep_forever()

    async def hang(partition, lease):
        has_started.set()
        with trio.CancelScope(shield=True):
            await repaired.wait()
        await trio.sleep_forever()

    async with AsyncExitStack() as stack:
        enter, (port,) = stack.enter_async_context, free_ports(1)
        leader = await enter(Cluster.init(listen_addr="127.0.0.1:0"))
        joining = [leader.addr], await leader.join_token("manager")
        child = await enter(Cluster.join(*joining, listen_addr="127.0.0.1:0", own_process=True))
        options = "--state-dir", tmp_path / "daemon", "--web", f"127.0.0.1:{port}"
        await enter(running(sys.executable, "-m", "pyswarm", "daemon", *options))
        await until((tmp_path / "daemon/control.sock").exists)
        socket = f"unix://{tmp_path}/daemon/control.sock"
        async with Daemon.connect(socket) as daemon:
            await daemon.join(*joining, listen_addr="127.0.0.1:0")
        secret = await leader.credentials.create("monitor", Grants(monitor=True))
        limited = await enter(Cluster.connect(f"pyswarm://{child.addr}", secret=secret))
        urls = [(await enter(one.web("127.0.0.1:0"))).url for one in (leader, child, limited)]
        urls.append(f"http://127.0.0.1:{port}/")
        scrapes = [collected(leader), collected(child)]
        scrapes += [partial(fetch, f"{url}metrics") for url in urls]
        has_series = await enter(prometheus(tmp_path, urls))
        await until((address := tmp_path / "daemon/page-address").exists)
        tabs = [await enter(browser(url)) for url in (urls[0], address.read_text().strip())]
        assert leader.is_leader and (await status(socket, "--check")).returncode == 0

        await trio.run_process([sys.executable, "-c", MAILER, socket])
        await enter(leader.singleton("billing", bill))
        await enter(child.partitions("orders", 4, consume))
        await enter(leader.partitions("shards", 2, hang, ttl=5))
        await has_started.wait()
        await enter(child.partitions("shards", 2, hang, ttl=5))
        stack.callback(repaired.set)

        for scrape in scrapes:
            await until(partial(reports, scrape, PROBLEMS), 90)
        for tab in tabs:
            await shows(tab, "#problems", *MESSAGES, HOSTILE)
            assert await tab.run("document.title") == "(4) pyswarm"
            await tab.run("location.hash = 'locks'")
            await shows(tab, "#list", "ordersfailed2 of 4", "mailerunowned", MESSAGES[2], HOSTILE)
            await tab.run("location.hash = 'overview'")
        plain, check = await status(socket), await status(socket, "--check")
        assert (plain.returncode, check.returncode) == (0, 1)
        assert all(message in plain.stdout.decode() for message in MESSAGES)
        panels = json.loads((DOCS / "grafana.json").read_text())["panels"]
        (query,) = [one["targets"][0]["expr"] for one in panels if one["title"] == "Problems"]
        await until(partial(has_series, query, len(PROBLEMS)))
        await until(partial(has_series, 'ALERTS{alertstate="firing"}', len(urls)))

        repaired.set()
        await leader.locks.release("mailer")
        for scrape in scrapes:
            await until(partial(reports, scrape, {}), 120)
        for tab in tabs:
            await tab.until("document.querySelector('#problems').hidden")
            assert await tab.run("document.title") == "pyswarm"
        assert (await status(socket, "--check")).returncode == 0
        await until(partial(has_series, "ALERTS", 0))
