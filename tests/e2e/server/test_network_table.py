"""On each kind of network, a client's requests succeed, or health and the log say why they do not.

The service ``web`` runs on the host ``two`` and publishes a port, and ``db`` runs on ``one``. A
request to ``one`` therefore crosses the routing mesh, and continues over the overlay network.
"""

import shutil
import sys
import time

import pytest

from support.engines import missing
from support.hosts import NEEDS_HOSTS
from support.routed_hosts import LARGE, RoutedHosts, with_port
from support.server import on_private_host, sh, soon

pytestmark = [
    pytest.mark.release,
    NEEDS_HOSTS,
    pytest.mark.skipif(
        not all(map(shutil.which, ("nft", "ethtool", "busybox"))),
        reason="needs nftables, ethtool and busybox",
    ),
]

CONTAINERS = pytest.param(
    "containers", marks=pytest.mark.skipif(bool(missing("docker")), reason="needs Docker")
)
main_row = pytest.mark.parametrize("kind", ["processes", CONTAINERS, "ipv6"])
ipv4_row = pytest.mark.parametrize("kind", ["processes", CONTAINERS])

REPORT_S = 60
MTU_OPTION = "com.docker.network.driver.mtu"


class Swarm:
    """A manager on ``one`` and a worker on ``two``, which are started with these options."""

    def __init__(self, hosts, first, second=None, **network):
        self.hosts, self.entry = hosts, first["advertise_addr"]
        self.one = hosts.start("one", "init", **first)
        self.two = hosts.join("two", self.one, **second or {})
        self.deploy("back", **network)

    def deploy(self, network, **options):
        self.one("[service.remove() for service in cluster.services.list()]")
        self.one(f"cluster.networks.create({network!r}, **{options})")
        self.hosts.serve(self.one, "db", "one", networks=[network])
        self.hosts.serve(self.one, "web", "two", networks=[network], ports=["8080:80"])

    def fetch_from_task(self, url):
        return self.hosts.get(self.entry, f"cgi-bin/get.sh?{url}")

    def assert_works(self):
        soon(lambda: self.fetch_from_task("db/small") == "hello")
        soon(lambda: len(self.fetch_from_task("db/large")) == LARGE)
        upload = "--post-file /srv/large"
        assert self.hosts.get(self.entry, "cgi-bin/count.sh", options=upload) == str(LARGE)
        if not self.hosts.is_ipv6:
            assert len(self.fetch_from_task(f"{self.hosts.site}/large")) == LARGE
        soon(lambda: not self.one.problems(), REPORT_S)

    def assert_keeps_working(self):
        self.assert_works()
        time.sleep(REPORT_S)
        self.assert_works()
        logs = self.one.log.read_text() + self.two.log.read_text()
        assert "network.problem" not in logs, logs


def assert_reported(manager, reporter, *words):
    """Wait until a problem in the manager's health, and the reporter's log, have all the words."""

    def has_words(lines):
        return any(all(word in line for word in words) for line in lines)

    def is_reported():
        problems = [text for text in manager.problems() if f"node {reporter.host}:" in text]
        return has_words(problems) and has_words(reporter.log.read_text().splitlines())

    try:
        soon(is_reported, REPORT_S, pause=1)
    finally:
        print(*manager.problems(), sep="\n")


def two_hosts(kind="processes", mtus=(1500, 1500)):
    hosts = RoutedHosts(kind)
    return hosts, hosts.add("one", 1, mtu=mtus[0]), hosts.add("two", 2, mtu=mtus[1])


@main_row
@on_private_host
def test_one_to_one_nat_works_also_after_a_rolling_restart(kind):
    hosts, one, two = two_hosts(kind)
    first, second = hosts.behind_nat(one, 1), hosts.behind_nat(two, 2)
    swarm = Swarm(hosts, {"advertise_addr": first}, {"advertise_addr": second})
    swarm.assert_works()
    swarm.two.stop()
    swarm.two = hosts.start("two", "open")
    swarm.one.stop()
    time.sleep(30)  # a reboot, during which nobody tells the worker that `db` has stopped
    swarm.one = hosts.start("one", "open")
    swarm.assert_keeps_working()


@on_private_host
def test_a_worker_behind_a_home_nat_is_reported_until_its_ports_are_forwarded():
    hosts, one, two = two_hosts()
    public = "198.51.100.2"
    hosts.rule(f"leaving ip saddr {two} snat to {public}")
    hosts.rule(f"passing ip daddr {two} ct state new ct status & dnat == 0 drop")
    swarm = Swarm(hosts, {"advertise_addr": one})
    assert_reported(swarm.one, swarm.one, f"node two at {two}:2377", "forward", "advertise_addr")
    assert_reported(swarm.one, swarm.one, f"{two} at UDP port 4789 (node two)")
    hosts.rule(f"arriving ip daddr {public} th dport {{ 2377, 4789 }} dnat to {two}")
    swarm.two.stop()
    swarm.two = hosts.start("two", "open", advertise_addr=public)
    swarm.assert_works()


@main_row
@on_private_host
def test_a_firewall_for_docker_is_reported_before_any_client_fails(kind):
    hosts, one, two = two_hosts(kind)
    hosts.rule(f"passing {hosts.ip} daddr {two} tcp dport 2377 drop")
    swarm = Swarm(hosts, {"advertise_addr": one})
    assert_reported(swarm.one, swarm.one, f"node two at {with_port(two, 2377)}", "open")
    hosts.open_firewall()
    swarm.assert_works()


@main_row
@on_private_host
def test_publish_addr_keeps_ports_off_the_public_interface(kind):
    hosts, one, _ = two_hosts(kind)
    public = hosts.add("one", 3, link="eth1")
    swarm = Swarm(hosts, {"advertise_addr": one, "publish_addr": "eth0"})
    hosts.serve(swarm.one, "alone", "one", ports=["8081:80@host"])
    hosts.serve(swarm.one, "attached", "one", ports=["8082:80@host"], networks=["back"])
    for options, expected in (({}, ""), ({"publish_addr": "0.0.0.0"}, "hello")):
        swarm.one.stop()
        swarm.one = hosts.start("one", "open", **options)
        swarm.assert_works()
        for port in (8080, 8081, 8082):
            soon(lambda port=port: hosts.get(one, "small", port) == "hello")
            assert hosts.get(public, "small", port) == expected


@main_row
@on_private_host
def test_a_separate_data_path_carries_the_mesh_and_the_overlay(kind):
    hosts, one, two = two_hosts(kind)
    sh("ip link add data netns one type veth peer data netns two")
    options = []
    for number, (host, address) in enumerate({"one": one, "two": two}.items(), 1):
        data_path = hosts.address(7, number)
        sh(f"ip -n {host} address add {data_path}/{hosts.prefix} dev data")
        sh(f"ip -n {host} link set data up")
        options.append({"advertise_addr": address, "data_path_addr": data_path})
    hosts.rule("passing udp dport 4789 drop")
    hosts.rule(f"passing {hosts.ip} daddr {two} tcp dport 2377 drop")
    Swarm(hosts, *options).assert_keeps_working()


@main_row
@on_private_host
def test_a_small_mtu_works_without_icmp(kind):
    hosts, one, _ = two_hosts(kind, mtus=(1400, 1400))
    hosts.drop_icmp()
    Swarm(hosts, {"advertise_addr": one}).assert_keeps_working()


def assert_advised_mtu_works(swarm, address):
    assert_reported(swarm.one, swarm.one, "network back", f"{address} (node two)", MTU_OPTION)
    mtu = swarm.one.problems()[0].rpartition("=")[2]
    assert 1300 <= int(mtu) <= 1350
    swarm.deploy("smaller", driver_options={MTU_OPTION: mtu})
    swarm.assert_works()


@main_row
@on_private_host
def test_mixed_mtus_are_reported_with_an_mtu_that_works(kind):
    hosts, one, two = two_hosts(kind, mtus=(1500, 1400))
    hosts.drop_icmp()
    assert_advised_mtu_works(Swarm(hosts, {"advertise_addr": one}), two)


@main_row
@on_private_host
def test_a_path_that_drops_large_packets_is_reported_with_an_mtu_that_works(kind):
    hosts, one, two = two_hosts(kind)
    hosts.rule("passing tcp flags syn tcp option maxseg size set 1340")
    hosts.rule("passing meta length > 1400 drop")
    assert_advised_mtu_works(Swarm(hosts, {"advertise_addr": one}), two)


@ipv4_row
@on_private_host
def test_the_default_pool_avoids_a_lan_behind_nat_and_an_explicit_subnet_is_reported(kind):
    hosts = RoutedHosts(kind)
    one = hosts.add("one", 1)
    two = hosts.behind_nat(hosts.add("two", 2, addresses=("10.0.0.1", "10.0.0.5")), 2)
    sh("busybox httpd -h /srv -p 10.0.0.1:80")
    swarm = Swarm(hosts, {"advertise_addr": one}, {"advertise_addr": two})
    swarm.assert_works()
    assert swarm.fetch_from_task("10.0.0.1") == "hello"
    swarm.deploy("explicit", subnet="10.0.0.0/24")
    assert_reported(swarm.one, swarm.two, "network explicit", "10.0.0.0/24", "unused subnet")
    swarm.deploy("unused")
    swarm.assert_works()


def change_address(hosts, host, subnet, number):
    sh(f"""ip -n {host} address flush dev eth0
        ip -n {host} address add {hosts.address(subnet, number)}/24 dev eth0
        ip -n {host} route add default via {hosts.address(subnet, 1)}""")


@on_private_host
def test_a_workers_changed_address_is_reported_until_it_restarts():
    hosts, one, two = two_hosts()
    swarm = Swarm(hosts, {"advertise_addr": one})
    change_address(hosts, "two", 2, 77)
    assert_reported(swarm.one, swarm.two, f"no longer has the address {two}", "restart")
    swarm.two.stop()
    swarm.two = hosts.start("two", "open")
    swarm.assert_works()


@on_private_host
def test_a_managers_changed_address_is_reported_until_it_returns():
    hosts, one, _ = two_hosts()
    swarm = Swarm(hosts, {"advertise_addr": one})
    change_address(hosts, "one", 1, 77)
    assert_reported(swarm.one, swarm.one, f"no longer has the address {one}", "force_new_cluster")
    change_address(hosts, "one", 1, 2)
    swarm.assert_works()


def cut(hosts, first, second):
    hosts.rule(f"passing ip saddr {{ {first}, {second} }} ip daddr {{ {first}, {second} }} drop")


@on_private_host
def test_a_cut_between_two_workers_is_reported():
    hosts, one, two = two_hosts()
    three = hosts.add("three", 3)
    swarm = Swarm(hosts, {"advertise_addr": one})
    third = hosts.join("three", swarm.one)
    swarm.entry = three
    swarm.assert_works()
    cut(hosts, two, three)
    assert_reported(swarm.one, third, f"node two at {two}:2377", "open")
    hosts.open_firewall()
    swarm.assert_works()


@pytest.mark.parametrize("between", ["followers", "leader and follower", "leader and worker"])
@on_private_host
def test_a_cut_that_leaves_the_quorum_intact_is_reported(between):
    hosts = RoutedHosts()
    address = {name: hosts.add(name, number) for number, name in enumerate("abcw", 1)}
    managers = [hosts.start("a", "init", advertise_addr=address["a"])]
    managers += [hosts.join(name, managers[0], "manager") for name in "bc"]
    worker = hosts.join("w", managers[0])
    first, second, leader = sorted(managers, key=lambda node: node("cluster.status().is_leader"))
    at_leader = f"{leader.host} at {address[leader.host]}:2377"
    if between == "followers":
        cut(hosts, address[first.host], address[second.host])
        assert_reported(leader, first, f"manager {second.host} at {address[second.host]}", "open")
    elif between == "leader and follower":
        cut(hosts, address[first.host], address[leader.host])
        assert_reported(first, first, f"manager {at_leader}", "open")
        assert "election is in progress" not in str(first.problems())
    else:
        cut(hosts, address["w"], address[leader.host])
        assert_reported(leader, first, "node w runs", f"leader {at_leader}", "open")
        soon(lambda: address[leader.host] in str(worker.problems()))
    hosts.open_firewall()
    soon(lambda: not any(node.problems() for node in (*managers, worker)), REPORT_S)


@main_row
@on_private_host
def test_host_mode_shows_the_client_and_obeys_the_hosts_firewall(kind):
    hosts, one, _ = two_hosts(kind)
    node = hosts.start("one", "init", advertise_addr=one)
    node("cluster.networks.create('back'), cluster.networks.create('closed', internal=True)")
    for port, network in ((81, "back"), (82, "closed")):
        hosts.serve(node, network, "one", ports=[f"{port}:80@host"], networks=[network])
        assert hosts.client in soon(lambda port=port: hosts.get(one, "cgi-bin/client.sh", port))
        assert len(hosts.get(one, "large", port)) == LARGE
    assert ":172." in hosts.get("127.0.0.1", "cgi-bin/client.sh", 81, source="one")
    sh("""ip netns exec one nft 'table inet admin { chain input {
        type filter hook input priority 0; tcp dport 81 reject with tcp reset; }; }'""")
    assert (hosts.get(one, "small", 81), hosts.get(one, "small", 82)) == ("", "hello")


ECHO_DATAGRAMS = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM); server.bind(("", 53))
while True:
    data, client = server.recvfrom(100)
    server.sendto(f"{client[0]} {data}".encode(), client)
"""


@on_private_host
def test_host_mode_shows_a_udp_client_and_sends_a_proxy_header_only_with_its_own_label():
    hosts, one, _ = two_hosts()
    node = hosts.start("one", "init", advertise_addr=one)
    command = [sys.executable, "-Sc", ECHO_DATAGRAMS]
    labels = {"pyswarm.proxy_protocol": "v2"}
    hosts.serve(node, "dns", "one", command=command, ports=["53:53/udp@host"], labels=labels)

    def ask():
        script = f"exec 3<>/dev/udp/{one}/53; echo -n hi >&3; timeout 2 dd count=1 <&3"
        return sh(f"ip netns exec client bash -c '{script}'", check=False)

    assert soon(ask) == f"{hosts.client} b'hi'"
    node(
        "cluster.services.get('dns').update(container_labels={'pyswarm.proxy_protocol.host': 'v2'})"
    )
    soon(lambda: "QUIT" in ask())


ON_ONE_INTERFACE = """
import os, socket
link = os.popen("ip route show default").read().split()[4]
tcp, udp = socket.socket(), socket.socket(type=socket.SOCK_DGRAM)
for server in tcp, udp:
    server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.encode())
    server.bind(("", 53))
tcp.listen()
is_parent = os.fork()
while True:
    if is_parent:
        connection, client = tcp.accept()
        connection.send(client[0].encode())
    else:
        _, client = udp.recvfrom(100)
        udp.sendto(client[0].encode(), client)
"""


@on_private_host
def test_host_mode_reaches_a_server_that_is_bound_to_its_interface():
    hosts, one, _ = two_hosts()
    node = hosts.start("one", "init", advertise_addr=one)
    command = [sys.executable, "-Sc", ON_ONE_INTERFACE]
    hosts.serve(node, "dns", "one", command=command, ports=["53:53@host", "53:53/udp@host"])
    for protocol in "tcp", "udp":
        script = f"exec 3<>/dev/{protocol}/{one}/53; echo >&3; timeout 2 dd count=1 <&3"
        ask = f"ip netns exec client bash -c '{script}'"
        assert soon(lambda ask=ask: sh(ask, check=False)) == hosts.client


@ipv4_row
@on_private_host
def test_a_task_that_listens_elsewhere_is_explained_until_it_is_corrected(kind):
    hosts, one, _ = two_hosts(kind)
    swarm = Swarm(hosts, {"advertise_addr": one})
    for name, port, listen in (("local", 81, "127.0.0.1:80"), ("other", 82, "0.0.0.0:8000")):
        command = ["busybox", "httpd", "-f", "-p", listen]
        hosts.serve(swarm.one, name, "two", command=command, ports=[f"{port}:80"])
        assert hosts.get(one, "", port) == ""
        assert_reported(swarm.one, swarm.two, f"service {name}", f"the task listens on {listen}")
        assert listen in swarm.one(f"str(cluster.services.get({name!r}).explain())")
        swarm.one(f"cluster.services.get({name!r}).update(command=['busybox', 'httpd', '-f'])")
    swarm.assert_works()
