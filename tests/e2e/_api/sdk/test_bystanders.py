"""One caller exceeds each shared limit, while the others do their ordinary work."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial

import pytest
import trio

from e2e._api.sdk import crowded_traffic, crowding
from pyswarm import Cluster
from pyswarm._api.control import guard, server as control_server
from pyswarm._api.docker_server import execs, server as engine_server
from pyswarm._api.sdk.backends.local import incidents, task_credentials
from pyswarm._api.web import server as web_server
from pyswarm._core.network import hosts
from pyswarm._core.node.base import config
from pyswarm._core.node.coordination import work_records
from pyswarm._core.node.turns import supervisor
from pyswarm._io.dataplane import hosts_files
from pyswarm._io.dataplane.dns import places as dns_places, server as dns_server
from pyswarm._io.dataplane.mesh import loop, tcp_proxy, tunnel, udp_flows, udp_proxy
from pyswarm._io.host import open_files
from pyswarm._io.loops import user_calls
from pyswarm._io.net import listener
from pyswarm._runtime import log_broker, log_places, usage
from pyswarm._runtime.plugins import secret_drivers
from support.credentials import Report
from support.limits import PAGE, documented_limits, lower
from support.swarms import WAIT_S, until

pytestmark = pytest.mark.long

FILES = open_files.shortage()
FOLLOWERS = (log_places.REMOTE_FOLLOWERS, log_places.LOCAL_FOLLOWERS)

ROWS = [  # the limits to lower, of which the first must be reached, and the load
    (FOLLOWERS, crowding.follow_until_refused),
    (FOLLOWERS[::-1], partial(crowding.follow_until_refused, role="manager")),
    ((FILES,), crowding.follow_until_refused),
    ((log_places.READS,), crowding.stall_reads),
    ((log_places.READS, *FOLLOWERS), crowding.stall_reads_and_followers),
    ((log_broker.COMMANDS,), crowding.run_commands),
    ((usage.MEASURED,), crowding.measure_many_tasks),
    ((config.QUEUED,), crowding.flood_the_leader),
    ((config.FORWARDED,), crowding.flood_a_follower),
    ((guard.LONG_ANSWERS,), crowding.stop_reading_answers),
    ((control_server.SOCKET_CLIENTS,), crowding.fill_the_control_socket),
    ((task_credentials.CONNECTIONS,), crowding.connect_from_a_task),
    ((engine_server.CONNECTIONS,), crowding.idle_at_the_engine_api),
    ((execs.RUNNING,), partial(crowding.docker_exec, starts=True)),
    ((execs.REMEMBERED,), partial(crowding.docker_exec, starts=False)),
    ((web_server.CONNECTIONS,), crowding.idle_at_the_dashboard),
    ((web_server.VIEWS,), crowding.open_log_views),
    ((user_calls.HUNG_CALLS,), crowding.hang_for_one_secret),
    ((work_records.RECORDS,), crowding.fail_many_singletons),
    ((loop.WAITING_BYTES,), crowded_traffic.pause_downloads),
    ((tcp_proxy.PENDING,), crowded_traffic.connect_without_a_task),
    ((udp_flows.FLOWS,), crowded_traffic.use_many_source_ports),
    ((udp_proxy.WAITING,), crowded_traffic.send_without_a_task),
    ((udp_proxy.QUEUED_BYTES,), crowded_traffic.send_without_a_task),
    ((tunnel.HELD_BYTES,), crowded_traffic.outrun_the_link),
    ((dns_server.FORWARDED,), crowded_traffic.query_a_silent_domain),
    ((dns_server.OPEN_QUERIES,), crowded_traffic.query_a_silent_domain),
    ((dns_server.QUERY_RATE,), crowded_traffic.query_in_a_loop),
    ((dns_server.CONNECTIONS,), crowded_traffic.idle_at_the_dns_server),
    ((hosts.LINES,), crowded_traffic.name_many_tasks),
    ((hosts_files.OWN_FILES,), crowded_traffic.name_many_tasks),
    ((hosts_files.HOST_LINES,), crowded_traffic.block_many_hosts),
]
WITHOUT_LOAD = [supervisor.SUSPECTS]  # only a bug reaches it
SMALL = 2
LARGER = {udp_flows.FLOWS.quantity: 4, udp_proxy.QUEUED_BYTES.quantity: 4000}


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(log_places, "TURN_S", 0.02)
    monkeypatch.setattr(log_places, "COUNT_EVERY_S", 0.02)
    monkeypatch.setattr(dns_places, "TURN_S", 0.5)
    monkeypatch.setattr(listener, "FULL_S", 0.2)
    monkeypatch.setattr(incidents, "CHECK_EVERY_S", 0.2)
    monkeypatch.setattr(secret_drivers, "DRIVER_SECONDS_MAX", 1.5)


async def do_ordinary_work(swarm):
    for number, cluster in enumerate((swarm.same, swarm.other, swarm.operator)):
        async with cluster.lock("bystander"):
            await cluster.objects(Report).apply("bystander", Report(number))
        assert len(await cluster.objects(Report).list()) > guard.SHORT_LIST_MAX
        for role in crowding.ROLES:
            lines = (await cluster.services.get(role)).logs(tail=2)
            assert [int(line.text) async for line in lines] == [
                crowding.LINES - 2,
                crowding.LINES - 1,
            ]
    # Only a caller with full rights can run a job.
    for cluster, role in ((swarm.operator, "worker"), (swarm.manager, "manager")):
        done = await cluster.run(["job"], image="finisher", secrets=["good"], **crowding.on(role))
        assert done.stdout == "done\n"
    for role in crowding.ROLES:
        async with (await swarm.other.services.get(role)).logs(follow=True) as lines:
            assert (await anext(lines)).text == "0"


async def check_recovery(swarm):
    async def follows(role):
        async with (await swarm.heavy.services.get(role)).logs(follow=True) as lines:
            return (await anext(lines)).text == "0"

    await do_ordinary_work(swarm)
    assert [await follows(role) for role in crowding.ROLES] == [True, True]
    async with Cluster.connect(swarm.socket) as cluster:
        assert len(await cluster.nodes.list()) >= 2
    feed = f"{swarm.dashboard_path}feed"
    for open_stream, path in ((swarm.open_engine, "/_ping"), (swarm.open_dashboard, feed)):
        async with await open_stream() as stream:
            assert " 200 " in await crowding.request(stream, "GET", path)


@pytest.mark.parametrize(("limits", "load"), ROWS, ids=[row[0][0].quantity for row in ROWS])
async def test_a_bystander_is_served_beside_a_caller_at_a_limit(
    limits, load, tmp_path, monkeypatch, caplog
):
    limit = limits[0]
    for one in limits:
        lower(monkeypatch, one, LARGER.get(one.quantity, SMALL))
    if load is crowding.stall_reads_and_followers:
        monkeypatch.setattr(log_places, "STALLED_S", 0.3)
    if limit is FILES:
        monkeypatch.setattr(open_files, "count_spare", lambda: 0)
        monkeypatch.setattr(log_places, "FOLLOWERS_MIN", SMALL)

    def reports():
        records = [one for one in caplog.records if getattr(one, "event", "") == "limit.reached"]
        return [one.node for one in records if one.fields["limit"] == limit.quantity]

    with trio.fail_after(WAIT_S):
        async with crowding.crowded_swarm(tmp_path) as swarm:
            async with trio.open_nursery() as nursery:
                async with AsyncExitStack() as stack:
                    await load(swarm, limit, stack, nursery)
                    await until(lambda: bool(reports()))
                    await do_ordinary_work(swarm)
                nursery.cancel_scope.cancel()
            await check_recovery(swarm)


def test_every_shared_capacity_has_a_row():
    section = PAGE.read_text().partition("## Shared capacities")[2].partition("\n## ")[0]
    tested = [*(limits[0] for limits, _ in ROWS), *WITHOUT_LOAD]
    assert {*documented_limits(section), FILES.quantity} == {one.quantity.lower() for one in tested}
