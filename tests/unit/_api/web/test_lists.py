"""What the dashboard is sent about locks, credentials, grants and budgets."""

from __future__ import annotations

import json
from contextlib import aclosing

import pytest
import trio

from pyswarm import Grants, Health, Problem
from pyswarm._api.web.feed import PROBLEMS_MAX, status_row
from pyswarm._api.web.server import WebServer
from pyswarm.testing import LocalSwarm
from support.held_objects import Member

pytestmark = pytest.mark.virtual_time


async def idle(*arguments):
    await trio.sleep_forever()


async def get(cluster, path):
    response = await WebServer(lambda: cluster, "t").respond(
        "GET", f"/t{path}", {"host": "localhost"}, b""
    )
    return json.loads(response.body)


async def cells(cluster, kind, *columns):
    table = await get(cluster, f"/list/{kind}")
    return [tuple(row[table["columns"].index(one)] for one in columns) for row in table["rows"]]


async def test_partitions_are_listed_with_their_owners_and_failures():
    async def consume(partition, lease):
        if partition == 2:
            raise OSError("no broker")
        await idle()

    async with LocalSwarm(2, 0) as swarm, swarm["node-1"].partitions("orders", 4, consume):
        await trio.sleep(0.05)
        rows = await cells(swarm["node-2"], "locks", "State", "Partitions", "Process", "Problem")
        failed, held, unowned = rows
        assert failed == ("failed", "2 of 4", "node-1", "OSError: no broker")
        assert held[:2] == ("held", "0-1, 3 of 4") and held[2].endswith(" on node-1")
        assert unowned == ("unowned", "2 of 4", "", "nobody runs it")


async def test_an_expiring_object_shows_its_ttl():
    async with LocalSwarm(1, 0) as swarm:
        cluster = swarm["node-1"]
        for name, ttl in ("brief", "720h"), ("lasting", None):
            await cluster.objects(Member).create(name, Member(), ttl=ttl)
        assert await cells(cluster, "objects", "Name", "State") == [
            ("brief", "expires 2,592,000 s after its last write"),
            ("lasting", ""),
        ]


async def test_tables_are_answered_without_a_leader_and_contain_no_keys():
    async with LocalSwarm(2, 0) as swarm:
        cluster = swarm["node-1"]
        await cluster.credentials.create("reports", Grants(read=["Flag"], locks=["reports/*"]))
        (credential,) = await cluster.credentials.list()
        await swarm.crash("node-2")
        await trio.sleep(10)
        with trio.fail_after(1):
            for kind in ("networks", "secrets", "configs", "objects", "locks"):
                assert "reports" not in str((await get(cluster, f"/list/{kind}"))["rows"])
            rows = (await get(cluster, "/list/credentials"))["rows"]
        assert rows == [["reports", "read=Flag, lock=reports/*", credential.created_at]]


async def test_the_use_of_a_budget_follows_the_tasks():
    async def budget_becomes(text):
        with trio.fail_after(60):
            while text.encode() not in await anext(events):
                pass

    async with LocalSwarm(1, 1, images={"web": idle}) as swarm, trio.open_nursery() as nursery:
        cluster = swarm["node-1"]
        web = await cluster.services.create(
            "web", image="web", replicas=2, max_replicas_per_node=1, max_unavailable="50%"
        )
        settings = dict((await get(cluster, f"/service/{web.id}"))["settings"])
        assert (settings["Grants"], settings["Disruption budget"]) == ([], ["max_unavailable=50%"])
        feed = WebServer(lambda: cluster, "t").feed
        nursery.start_soon(feed.run)
        async with aclosing(feed.watch()) as events:
            await budget_becomes("0 of 2 replicas are unavailable, and at most 1 may be")
            await swarm.crash("node-2")
            await budget_becomes("1 of 2 replicas are unavailable, and at most 1 may be")
        nursery.cancel_scope.cancel()


async def test_unhealthy_services_do_not_crowd_out_other_problems():
    services = [Problem("service", "error", f"s{number}") for number in range(500)]
    work = [Problem("work-failing", "error", f"w{number}") for number in range(PROBLEMS_MAX + 3)]
    async with LocalSwarm(1, 0) as swarm:
        row = status_row(await swarm["node-1"].status(), Health(True, (*services, *work)), 0.0)
    assert (row["problems"][0]["message"], row["more_problems"]) == ("w0", 3)
