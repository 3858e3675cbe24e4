"""The dashboard over connections that lack some of its data, in a real browser."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest

from pyswarm import Cluster, Daemon, Grants
from support.browser import browser, needs_chromium, shows
from support.engines import IMAGE, engine
from support.mixed_versions import PEER, program, release as release
from support.swarms import executor

pytestmark = [pytest.mark.release, needs_chromium]


@asynccontextmanager
async def dashboard(cluster):
    async with cluster.web("127.0.0.1:0") as page, browser(page.url) as tab:
        await tab.until("!!window.updates")
        yield tab


async def view(tab, name: str, *texts: str) -> str:
    selector = "#details" if "/" in name else "#list"
    await tab.run(f"location.hash = {name!r}")
    await shows(tab, selector, *texts)
    return await tab.run(f"document.querySelector({selector!r}).textContent")


async def test_a_limited_credential_shows_what_it_is_granted() -> None:
    async with (
        Cluster.init(listen_addr="127.0.0.1:0", executor=executor()) as cluster,
        cluster.lock("reports/daily"),
        cluster.lock("payroll"),
    ):
        web = await cluster.services.create("web", image="sleeper", max_unavailable=1)
        for name, monitor in (("watcher", True), ("locker", False)):
            grants = Grants(locks=["reports/*"], monitor=monitor)
            secret = await cluster.credentials.create(name, grants)
            async with (
                Cluster.connect(f"pyswarm://{cluster.addr}", secret=secret) as limited,
                dashboard(limited) as tab,
            ):
                assert "payroll" not in await view(tab, "locks", "reports/daily")
                await view(tab, "credentials", f"{name} may not call credentials.list()")
                if monitor:
                    await view(tab, f"service/{web.id}", "0 of 1 replicas are unavailable")
                else:
                    await shows(tab, "#trouble", "needs the grant 'monitor'")


async def test_a_daemon_of_the_previous_release_has_every_view(release, tmp_path) -> None:
    async with program(release, PEER, "daemon", tmp_path) as server:
        assert await server.line() == "ready"
        async with Daemon.connect(tmp_path / "control.sock") as daemon:
            await daemon.init()
            web = await daemon.cluster.services.create("web", image="greeter")
            async with dashboard(daemon.cluster) as tab:
                await view(tab, "locks", "There are no locks")
                await view(tab, "credentials", "There are no credentials")
                await view(tab, "networks", "ingress")
                text = await view(tab, f"service/{web.id}", "Constraints")
                assert "Grants" in text and "budget" in text


async def test_a_docker_swarm_shows_no_budget_that_it_would_ignore() -> None:
    # Chromium aborts its requests when a new swarm adds interfaces to its network namespace.
    with engine("docker", has_network=True) as docker:
        body = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
        docker.ask("POST", "/swarm/init", None, body)
        spec = {
            "Name": "web",
            "Labels": {"pyswarm.max-unavailable": "1"},
            "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}},
            "Mode": {"Replicated": {"Replicas": 0}},
        }
        id = docker.ask("POST", "/services/create", None, spec)["ID"]
        async with Cluster.connect(docker.address) as cluster, dashboard(cluster) as tab:
            await view(tab, "locks", "a Docker swarm has no locks")
            await view(tab, "credentials", "a Docker swarm has no credentials")
            await view(tab, "objects", "There are no custom objects")
            await view(tab, "secrets", "There are no secrets")
            docker.ask("POST", "/secrets/create", None, {"Name": "api_key", "Data": "MQ=="})
            await view(tab, "secrets", "api_key")
            text = await view(tab, f"service/{id}", "Constraints")
            assert "Grants" not in text and "unavailable" not in text
        docker.ask("POST", "/swarm/leave", {"force": True})
