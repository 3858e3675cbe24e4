"""Replicas on IPv6, behind NAT, and with name servers that are slow or fail."""

import json
import select
import shutil
import socket
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager

import pytest
import trio

import pyswarm
from pyswarm import Cluster, PeerUnreachable
from pyswarm._io.dataplane.overlay.task_networks import missing
from pyswarm._io.net.resolver import LookupFailed, Resolver
from support.hosts import NEEDS_HOSTS, ip, on, switched
from support.swarms import WAIT_S, free_ports

SECRET = pyswarm.new_secret()
IPV4 = [f"10.99.0.{number}" for number in (1, 2, 3)]
IPV6 = [f"fd00:99::{number}" for number in (1, 2, 3)]

HOST = """
import json, socket, ssl, sys, urllib.request
from pyswarm.blocking import Cluster

listed, getaddrinfo = json.loads(sys.argv[1]), socket.getaddrinfo
socket.getaddrinfo = lambda host, *rest: [
    found for one in (listed if host == "app.test" else [host]) for found in getaddrinfo(one, *rest)
]
for line in sys.stdin:
    print(json.dumps(eval(line)), flush=True)
"""


@contextmanager
def interpreters(names, listed):
    """A Python on each host, for which the name app.test has the addresses ``listed``."""
    with ExitStack() as stack:
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        processes = []
        for name in names:
            command = on(name, HOST, json.dumps(listed))
            processes.append(stack.enter_context(subprocess.Popen(command, **options)))
            stack.callback(processes[-1].kill)
        yield processes


def evaluate(processes, *expressions):
    """Evaluate one expression on each host, all at the same time."""
    for process, expression in zip(processes, expressions, strict=True):
        print(expression, file=process.stdin, flush=True)
    for process in processes:
        assert select.select([process.stdout], [], [], WAIT_S)[0]
    return [json.loads(process.stdout.readline()) for process in processes]


def form(directory, **options):
    return (
        f"(node := Cluster.form({str(directory)!r}, secret={SECRET!r}, **{options}).start()).addr"
    )


def add_ipv6(names, *, keeps_ipv4):
    for name, address in zip(names, IPV6, strict=True):
        if not keeps_ipv4:
            ip("-n", name, "-4", "address", "flush", "dev", "eth0")
        ip("-n", name, "address", "add", f"{address}/64", "dev", "eth0", "nodad")


@pytest.mark.release
@NEEDS_HOSTS
@pytest.mark.parametrize(
    ("keeps_ipv4", "listed", "advertised"),
    [(False, IPV4 + IPV6, IPV6), (True, IPV6 + IPV4, IPV4)],
    ids=["ipv6-only", "dual-stack"],
)
def test_replicas_form_restart_and_serve_clients(tmp_path, keeps_ipv4, listed, advertised):
    with switched(3) as (_, names), interpreters(names, listed) as replicas:
        add_ipv6(names, keeps_ipv4=keeps_ipv4)
        starts = [form(tmp_path / name, peers="app.test", managers=3) for name in names]
        addrs = [f"[{host}]:2377" if ":" in host else f"{host}:2377" for host in advertised]
        assert evaluate(replicas, *starts) == addrs
        evaluate(replicas[:1], "node.close()")
        connect = f"Cluster.connect('pyswarm://{{}}', secret={SECRET!r}).start().nodes.list()"
        for url in ("app.test", f"[{IPV6[1]}]"):
            assert evaluate(replicas[:1], f"len({connect.format(url)})") == [3]
        assert evaluate(replicas[:1], starts[0]) == addrs[:1]


@pytest.mark.release
@NEEDS_HOSTS
def test_init_join_and_the_dashboard_need_no_addresses_on_ipv6():
    with switched(3) as (_, names), interpreters(names[:2], IPV6[:1]) as (first, second):
        add_ipv6(names, keeps_ipv4=False)
        tls = "network=__import__('pyswarm').TlsNetwork()"
        start = f"(node := Cluster.init({tls}).start()).addr, node.join_token('manager')"
        [(addr, token)] = evaluate([first], start)
        assert addr == f"[{IPV6[0]}]:2377"
        join = f"Cluster.join('app.test', {token!r}, {tls}).start().addr"
        assert evaluate([second], join) == [f"[{IPV6[1]}]:2377"]
        [url] = evaluate([first], "(page := node.web('0.0.0.0:8090').start()).url")
        assert url.startswith(f"https://[{IPV6[0]}]:8090/")
        get = f"urllib.request.urlopen({url!r}, context=ssl._create_unverified_context()).status"
        assert evaluate([second], get) == [200]


@pytest.mark.release
@NEEDS_HOSTS
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_an_overlay_network_between_ip_versions_is_refused_with_the_cause(monkeypatch, capfd):
    monkeypatch.delenv("PYSWARM_HOST_NETWORK", raising=False)
    with switched(3) as (_, names), interpreters(names[:2], []) as (first, second):
        add_ipv6(names, keeps_ipv4=True)
        start = "(node := Cluster.init(listen_addr='0.0.0.0').start()).join_token('worker')"
        [token] = evaluate([first], start)
        join = f"Cluster.join('[{IPV6[0]}]', {token!r}, listen_addr='0.0.0.0').start().addr"
        evaluate([second], join)
        evaluate([first], "node.networks.create('back').id")
        service = "command=['sleep', '60'], mode='global', networks=['back']"
        evaluate([first], f"node.services.create('web', {service}).id")
        logged, deadline = "", time.monotonic() + WAIT_S
        while "one uses IPv4 and the other IPv6" not in logged:
            assert time.monotonic() < deadline, logged
            time.sleep(0.1)
            logged += capfd.readouterr().err


@pytest.mark.release
@NEEDS_HOSTS
@pytest.mark.skipif(shutil.which("nft") is None, reason="the NAT needs nft")
def test_replicas_behind_nat_need_not_reach_their_own_addresses(tmp_path):
    public = [f"10.99.0.{number}" for number in (101, 102, 103)]
    with switched(3) as (_, names), interpreters(names, public) as replicas:
        for name, own in zip(names, public, strict=True):
            rules = "".join(
                f"ip daddr {outer} dnat to {inner};"
                for outer, inner in zip(public, IPV4, strict=True)
                if outer != own
            )
            script = f"""table ip nat {{
                chain out {{ type nat hook output priority -100; ip daddr {own} drop; {rules} }}
            }}"""
            nft = ["ip", "netns", "exec", name, "nft", "-f", "-"]
            subprocess.run(nft, input=script, text=True, check=True)
        starts = [
            form(tmp_path / name, peers="app.test", managers=3, advertise_addr=own)
            for name, own in zip(names, public, strict=True)
        ]
        for _ in ("founding", "restarting"):
            assert evaluate(replicas, *starts) == [f"{own}:2377" for own in public]
            assert evaluate(replicas, *["len(node.nodes.list())"] * 3) == [3] * 3
            evaluate(replicas, *["node.close()"] * 3)


class NameServer:
    """Answers for app.test, with addresses or with an error code of getaddrinfo."""

    def __init__(self, getaddrinfo):
        self.answer, self.responds, self._getaddrinfo = (
            ["127.0.0.1"],
            threading.Event(),
            getaddrinfo,
        )
        self.responds.set()

    def __call__(self, host, *args, **options):
        if host != "app.test":
            return self._getaddrinfo(host, *args, **options)
        self.responds.wait()
        if isinstance(self.answer, int):
            raise socket.gaierror(self.answer, "failed")
        return [found for one in self.answer for found in self._getaddrinfo(one, *args, **options)]


@pytest.fixture
def names(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", server := NameServer(socket.getaddrinfo))
    yield server
    server.responds.set()


@pytest.mark.release
@pytest.mark.parametrize(
    ("answer", "message"),
    [
        (socket.EAI_NONAME, "no such host"),
        (socket.EAI_AGAIN, "temporary failure"),
        (["::1"], "only IPv6 addresses, but listen_addr is an IPv4 address"),
    ],
)
async def test_form_says_why_a_name_gives_no_peers(names, answer, message):
    names.answer, (port,) = answer, free_ports(1)
    options = {"peers": "app.test", "managers": 3, "secret": SECRET, "timeout": 2}
    with pytest.raises(PeerUnreachable, match=message):
        async with Cluster.form(None, listen_addr=f"127.0.0.1:{port}", **options):
            pass


async def test_a_late_answer_is_used_and_the_last_one_is_kept(names):
    resolver = Resolver()
    names.responds.clear()
    assert (await resolver.answers(["app.test"], 0))["app.test"].hosts == ()
    names.responds.set()
    assert await resolver.hosts("app.test") == ("127.0.0.1",)
    names.answer = socket.EAI_AGAIN
    answer = (await resolver.answers(["app.test"]))["app.test"]
    assert answer.hosts == ("127.0.0.1",) and "temporary failure" in answer.failure
    with pytest.raises(LookupFailed, match="temporary failure"):
        await Resolver().hosts("app.test")


@pytest.mark.release
async def test_join_and_connect_outwait_a_dead_first_name_server(names, tmp_path):
    (port,) = free_ports(1)
    options = {"peers": "app.test", "managers": 1, "secret": SECRET}

    async def connect():
        async with Cluster.connect(f"pyswarm://app.test:{port}", secret=SECRET) as client:
            assert await client.nodes.list()

    async def join(token):
        async with Cluster.join(f"app.test:{port}", token, listen_addr="127.0.0.1:0"):
            pass

    async with Cluster.form(tmp_path, listen_addr=f"127.0.0.1:{port}", **options) as cluster:
        names.responds.clear()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connect)
            nursery.start_soon(join, await cluster.join_token("worker"))
            await trio.sleep(6)
            names.responds.set()
