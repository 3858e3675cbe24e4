"""``publish_addr``, ``data_path_addr``, and the subnets of a node's host."""

import socket
import sys
from functools import partial

import pytest
import trio

from pyswarm import Cluster, InvalidArgument, MemoryNetwork, Unavailable
from pyswarm._core.docker_api.convert.parts import GoStruct
from pyswarm._core.docker_api.convert.services import port_of
from pyswarm._core.docker_api.convert.tasks import show_port
from pyswarm._io.net import addresses
from pyswarm._runtime import bootstrap, port_check, self_check
from pyswarm._runtime.tls import joining
from pyswarm.executors import ProcessExecutor
from pyswarm.ipam import AddressPool
from pyswarm.model import Node, NodeDescription, PortConfig
from pyswarm.model.encoding.formats import within
from pyswarm.model.session import Frontend
from pyswarm.model.settings.node_addresses import SITES_LABEL, sites_of
from support.swarms import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="uses several loopback addresses")

SERVER = ["sh", "-c", f"exec {sys.executable} -m http.server $PYSWARM_PORT_80_TCP"]
PROXY = "pyswarm.proxy_protocol"


def free_port():
    with socket.create_server(("", 0)) as sock:
        return sock.getsockname()[1]


async def is_served(host, port):
    try:
        async with await trio.open_tcp_stream(host, port) as stream:
            await stream.send_all(b"HEAD / HTTP/1.0\r\n\r\n")
            return b"200 OK" in await stream.receive_some()
    except OSError, trio.BrokenResourceError:
        return False


async def is_closed(host, port):
    try:
        await (await trio.open_tcp_stream(host, port)).aclose()
    except OSError:
        return True
    return False


async def eventually(function, *arguments):
    with trio.fail_after(60):
        while not (result := await function(*arguments)):  # noqa: ASYNC110 - it has no event
            await trio.sleep(0.1)
    return result


@pytest.mark.long
@pytest.mark.parametrize("listen_addr", [None, "127.0.0.1:0"])
async def test_a_reopened_node_opens_ports_only_at_its_publish_addr(listen_addr, tmp_path):
    port, options = free_port(), {"listen_addr": listen_addr, "publish_addr": "127.0.0.9"}
    async with Cluster.init(state_dir=tmp_path, **options):
        pass
    async with Cluster.open(tmp_path) as cluster:
        web = await cluster.services.create("web", command=SERVER, ports=[f"{port}:80"])
        (task,) = (await web.wait_converged(timeout=60)).tasks
        await eventually(is_served, "127.0.0.9", port)
        assert not await is_served("127.0.0.1", port)
        assert await cluster.address(task, 80) == ("127.0.0.9", port)


async def test_a_port_with_a_loopback_address_is_open_only_there():
    port = free_port()
    async with Cluster.init() as cluster:
        web = await cluster.services.create("web", command=SERVER, ports=[f"127.0.0.1:{port}:80"])
        await eventually(is_served, "127.0.0.1", port)
        assert not await is_served("127.0.0.9", port)  # it stands for another address of the host
        await web.update(ports=[f"{port}:80"])
        await eventually(is_served, "127.0.0.9", port)
        await web.update(ports=[f"127.0.0.1:{port}:80"])
        await eventually(is_served, "127.0.0.1", port)
        await until(partial(is_closed, "127.0.0.9", port))
        with pytest.raises(InvalidArgument, match="host mode"):
            await web.update(ports=[f"127.0.0.1:{port}:80@host"])


def test_a_loopback_port_is_kept_by_dockers_clients_and_hidden_from_older_nodes():
    ports = PortConfig(80, 81, is_loopback=True), PortConfig(90, 91)
    assert within(Frontend("id", "web", ports), 12).ports == ports[1:]
    assert port_of(GoStruct(show_port(ports[0]))) == ports[0]


async def test_a_node_does_not_start_without_its_publish_addr(tmp_path, monkeypatch):
    async with Cluster.init(state_dir=tmp_path, publish_addr="127.0.0.9"):
        pass
    monkeypatch.setattr(addresses, "_can_listen_at", lambda host: False)
    with pytest.raises(InvalidArgument, match="does not have that address"):
        await Cluster.open(tmp_path).start()
    for publish_addr in ("0.0.0.0", None):
        async with Cluster.open(tmp_path, publish_addr=publish_addr) as cluster:
            await cluster.wait_ready()


@pytest.mark.parametrize("value", ["", "192.0.2.77", "127.0.0.1:80", "no-such", "224.0.0.1", 5])
def test_an_unusable_publish_addr_is_refused(value):
    with pytest.raises(InvalidArgument, match="publish_addr"):
        Cluster.init(publish_addr=value)


def test_publish_addr_is_refused_in_a_network_without_sockets():
    with pytest.raises(InvalidArgument, match="no sockets"):
        Cluster.init(publish_addr="127.0.0.1", network=MemoryNetwork())


async def test_the_data_path_address_serves_the_mesh_and_nothing_else(monkeypatch):
    port = free_port()
    async with Cluster.init(listen_addr="127.0.0.2:0", data_path_addr="127.0.0.3") as first:
        web = await first.services.create("web", command=SERVER, ports=[f"{port}:80"])
        await web.wait_converged(timeout=60)
        token = await first.join_token("worker")
        async with Cluster.join(first.addr, token, listen_addr="127.0.0.4:0"):
            await eventually(is_served, "127.0.0.4", port)
        monkeypatch.setattr(joining, "JOIN_TIMEOUT_S", 1)
        data_path = first.addr.replace("127.0.0.2", "127.0.0.3")
        with pytest.raises(Unavailable):
            await Cluster.join(data_path, token, listen_addr="127.0.0.5:0").start()


@pytest.mark.parametrize(
    ("hosts", "subnet"),
    [
        ("192.168.1.2/24", "10.0.0.0/24"),
        ("10.0.7.5/24", "10.255.255.0/24"),
        ("10.1.0.5/24", "10.0.0.0/24"),
        ("10.254.0.5/32,10.255.0.5/24,10.0.0.5/24,fd00::1/64", "10.253.255.0/24"),
        ("10.3.0.5/12,10.243.0.5/12", "10.239.255.0/24"),
        ("10.0.0.5/8", "10.255.255.0/24"),
        ("10.0.0.5/9,10.128.0.5/9", "10.0.0.0/24"),
        ("nonsense", "10.0.0.0/24"),
    ],
)
def test_a_subnet_is_chosen_outside_the_nodes_sites_if_possible(hosts, subnet):
    node = Node("id", description=NodeDescription(engine_labels={SITES_LABEL: hosts}))
    assert AddressPool().allocate_outside(sites_of([node])) == subnet


@pytest.mark.parametrize(
    ("pool", "host", "size", "subnet"),
    [
        ("10.0.0.0/8", "10.0.0.5/24", 25, "10.255.239.128/25"),
        ("10.0.0.0/8", "10.255.0.5/24", 24, "10.254.240.0/20"),
        ("10.0.0.0/12", "10.0.0.5/24", 24, "10.0.0.0/24"),
    ],
)
async def test_only_the_default_pool_avoids_the_hosts_subnet(pool, host, size, subnet, monkeypatch):
    monkeypatch.setattr(bootstrap, "host_addresses", lambda: [host])
    behind_nat = {"listen_addr": "127.0.0.1:0", "advertise_addr": "192.0.2.1"}
    async with Cluster.init(default_addr_pools=[pool], subnet_size=size, **behind_nat) as cluster:
        back = await cluster.networks.create("back")
        await cluster.networks.create("explicit", subnet="10.1.0.0/16")
        assert back.value.ipam[0].subnet == subnet


@pytest.mark.parametrize(
    ("version", "ports", "reason"),
    [
        ("v1", ["80"], "only supported version"),
        ("v2", [], "only to published ports"),
        ("v2", ["80", "9100@host"], "9100/tcp in host mode"),
        ("v2", ["80@host"], "80/tcp in host mode"),
    ],
)
async def test_a_proxy_label_without_effect_is_a_warning(version, ports, reason):
    async with Cluster.init() as cluster:
        web = await cluster.services.create(
            "web", command=SERVER, replicas=0, ports=ports, labels={PROXY: version}
        )
        assert reason in str(web.warnings)


@pytest.mark.parametrize(
    ("keyword", "port", "reason"),
    [("labels", "80@host", "a container label"), ("container_labels", "80", "in host mode")],
)
async def test_a_misplaced_proxy_label_for_host_mode_is_a_warning(keyword, port, reason):
    async with Cluster.init() as cluster:
        web = await cluster.services.create(
            "web", command=SERVER, replicas=0, ports=[port], **{keyword: {f"{PROXY}.host": "v2"}}
        )
        assert reason in str(web.warnings)


async def test_the_meshs_proxy_label_on_a_host_port_is_logged_and_no_problem(monkeypatch, caplog):
    async def is_logged():
        return f"container label {PROXY}.host=v2" in caplog.text

    monkeypatch.setattr(port_check, "CHECK_EVERY_S", 0.1)
    async with Cluster.init() as cluster:
        await cluster.services.create(
            "web", command=SERVER, ports=["80@host"], labels={PROXY: "v2"}
        )
        await eventually(is_logged)
        assert not await port_problems(cluster)


async def port_problems(cluster):
    return [one for one in (await cluster.health()).problems if one.code == "port"]


@pytest.mark.long
async def test_a_proxy_label_is_reported_if_the_task_binds_its_port(monkeypatch):
    monkeypatch.setattr(port_check, "CHECK_EVERY_S", 0.1)
    async with Cluster.init() as cluster:
        await cluster.services.create(
            "web", command=SERVER, ports=["80@host"], container_labels={f"{PROXY}.host": "v2"}
        )
        (problem,) = await eventually(port_problems, cluster)
        assert f"service web: the label {PROXY}.host has no effect" in problem.message


@pytest.mark.long
async def test_a_task_on_the_wrong_port_is_a_warning_once_clients_fail(monkeypatch):
    monkeypatch.setattr(port_check, "CHECK_EVERY_S", 0.1)
    monkeypatch.setattr(port_check, "REFUSING_S", 0.5)
    port, wrong = free_port(), free_port()
    command = [sys.executable, "-m", "http.server", "-b", "127.0.0.1", str(wrong)]
    async with Cluster.init() as cluster:
        web = await cluster.services.create("web", command=command, ports=[f"{port}:80"])
        await eventually(is_served, "127.0.0.1", wrong)

        async def is_explained():
            with trio.move_on_after(0.5):
                await is_served("127.0.0.1", port)
            return f"the task listens on 127.0.0.1:{wrong}" in str(await web.explain())

        await eventually(is_explained)
        assert [problem.severity for problem in await port_problems(cluster)] == ["warning"]


@pytest.mark.long
async def test_a_slow_start_leaves_no_warning_if_the_executor_cannot_locate_tasks(monkeypatch):
    monkeypatch.setattr(port_check, "CHECK_EVERY_S", 0.1)
    monkeypatch.setattr(port_check, "REFUSING_S", 0)
    port = free_port()

    class Opaque(ProcessExecutor):
        reach = None

    command = ["sh", "-c", f"sleep 2; exec {sys.executable} -m http.server -b 127.0.0.2 {port}"]
    async with Cluster.init(listen_addr="127.0.0.2:0", executor=Opaque()) as first:
        token = await first.join_token("worker")
        async with Cluster.join(first.addr, token, listen_addr="127.0.0.4:0", availability="drain"):
            await first.services.create("web", command=command, ports=[f"{port}:80"])
            await eventually(is_served, "127.0.0.4", port)
            await trio.sleep(2 * self_check.CHECK_EVERY_S)
            assert await port_problems(first) == []
