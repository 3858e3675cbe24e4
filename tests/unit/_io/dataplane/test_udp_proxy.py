"""Datagrams of a published port: flows between clients and tasks."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from pyswarm._core.network import Forward, Port, Target
from pyswarm._core.network.proxy_protocol import proxy_header
from pyswarm._io.dataplane.mesh import udp_flows, udp_proxy
from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm._io.host import open_files
from support.limits import lower

WAIT_S = 30.0


class PublishedPort:
    """A proxy with real sockets. The test moves its clock and answers its lookups of tasks."""

    def __init__(self, client, task, monkeypatch):
        self.client, self.task, self.now, self.lookups = client, task, 0.0, SimpleQueue()
        monkeypatch.setattr("pyswarm._io.dataplane.mesh.loop.monotonic", lambda: self.now)
        self.loop = PollLoop("test")
        callbacks = SimpleNamespace(
            unreachable_nodes={},
            udp_flows=udp_flows.FlowTable(self.loop),
            is_here=lambda target: True,
            locate=lambda request, found: self.lookups.put((request.task_id, found)),
        )
        self.number = client.getsockname()[1]
        self.proxy = udp_proxy.UdpProxy(
            self.loop, callbacks, ["127.0.0.2"], Port("udp", self.number)
        )

    def settle(self):
        """Let the loop handle its ready sockets and due timers, which takes two iterations."""
        for _ in range(2):
            done = SimpleQueue()
            self.loop.post(self.loop.at_end_of_turn, lambda done=done: done.put(None))
            done.get(timeout=WAIT_S)

    def use(self, *task_ids, **options):
        targets = tuple(Target(id, "node", "", 53) for id in task_ids)
        self.loop.post(self.proxy.use, Forward("id", "dns", 53, targets, **options))
        self.settle()

    def send(self, *datagrams):
        for data in datagrams:
            self.client.sendto(data, ("127.0.0.2", self.number))
        self.settle()

    def advance(self, seconds):
        self.now += seconds
        self.settle()

    def answer_lookup(self, *, listens=True):
        task_id, found = self.lookups.get(timeout=WAIT_S)
        self.loop.post(found, self.task.getsockname() if listens else None)
        self.settle()
        return task_id


@pytest.fixture
def port(monkeypatch):
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(2)]
        for sock in sockets:
            sock.bind(("127.0.0.1", 0))
            sock.settimeout(WAIT_S)
        port = PublishedPort(*sockets, monkeypatch)
        port.loop.start()
        yield port
        port.loop.post(port.proxy.close)
        port.loop.stop()


def test_a_task_that_ends_before_it_is_found_gets_no_flow(port):
    port.use("old")
    port.send(b"question")
    port.use()
    port.answer_lookup()
    port.task.settimeout(0.1)
    with pytest.raises(TimeoutError):
        port.task.recv(100)


def test_first_burst_of_a_client_arrives_whole_and_in_order(port):
    burst = [b"%d" % number for number in range(50)]
    port.use("a")
    port.send(*burst)
    port.answer_lookup()
    assert [port.task.recv(100) for _ in burst] == burst


def test_datagram_goes_to_another_task_if_the_first_refuses(port):
    port.use("a", "b")
    port.send(b"question")
    refusing, accepting = port.answer_lookup(listens=False), port.answer_lookup()
    assert port.task.recv(100) == b"question"
    assert [port.proxy.balancer.connections(id) for id in (refusing, accepting)] == [0, 1]


@pytest.mark.parametrize(("seconds", "first"), [(9, b"early"), (11, b"late")])
def test_datagram_waits_ten_seconds_for_a_task(port, seconds, first):
    port.use()
    port.send(b"early")
    port.advance(seconds)
    port.use("new")
    port.send(b"late")
    port.advance(0.1)
    port.answer_lookup()
    assert port.task.recv(100) == first


def test_stopping_task_can_still_answer(port):
    port.use("old")
    port.send(b"question")
    port.answer_lookup()
    _, proxy_address = port.task.recvfrom(100)
    port.use("new")
    port.task.sendto(b"answer", proxy_address)
    assert port.client.recv(100) == b"answer"
    port.send(b"next")
    assert port.answer_lookup() == "new"
    port.advance(udp_proxy.LATE_ANSWER_S)
    assert port.proxy.balancer.connections("old") == 0


def test_queued_bytes_are_limited_and_freed(port, monkeypatch):
    lower(monkeypatch, udp_proxy.QUEUED_BYTES, udp_proxy.DATAGRAM_OVERHEAD + 10)
    port.use()
    port.send(b"expires")
    port.advance(11)
    for task_id in "ab":
        port.use(task_id)
        port.send(b"queued", b"dropped")
        port.answer_lookup()
        port.send(b"direct")
        assert [port.task.recv(100), port.task.recv(100)] == [b"queued", b"direct"]


def test_one_client_cannot_fill_the_queue_of_its_port(port, monkeypatch):
    lower(monkeypatch, udp_proxy.QUEUED_BYTES, 1000)
    port.use()
    port.send(*[b""] * 100)
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.sendto(b"other", ("127.0.0.2", port.number))
    port.use("a")
    port.advance(0.1)
    port.answer_lookup(), port.answer_lookup()
    assert sorted(port.task.recv(100) for _ in range(3)) == [b"", b"", b"other"]


def test_a_flow_lasts_while_either_side_sends(port):
    port.use("a")
    port.send(b"first")
    port.answer_lookup()
    _, proxy_address = port.task.recvfrom(100)
    for send in (lambda: port.send(b"next"), lambda: port.task.sendto(b"answer", proxy_address)):
        port.advance(50)
        send()
        port.settle()
    port.advance(50)
    assert port.proxy.balancer.connections("a") == 1
    port.advance(20)
    assert port.proxy.balancer.connections("a") == 0


def test_a_tasks_address_is_remembered_for_a_moment_or_until_it_refuses(port):
    table, address = port.proxy.callbacks.udp_flows, port.task.getsockname()
    port.loop.post(table.remember, "lookup", address)
    port.use("a")
    assert table.places
    port.advance(udp_flows.PLACE_S)
    assert not table.places
    port.send(b"first")
    port.answer_lookup()
    port.loop.post(table.remember, "lookup", address)
    port.task.close()
    port.send(b"refused")
    port.settle()
    assert not table.places


def test_proxy_header_is_sent_once_to_the_task_that_accepts(port):
    port.use("a", "b", proxy_protocol=True)
    port.send(b"question")
    port.answer_lookup(listens=False)
    port.answer_lookup()
    header = proxy_header(port.client.getsockname(), ("127.0.0.2", port.number), datagram=True)
    assert [port.task.recv(100), port.task.recv(100)] == [header, b"question"]


def test_clients_beyond_the_limit_do_not_wait_for_a_task(port, monkeypatch):
    lower(monkeypatch, udp_proxy.WAITING, 1)
    port.use()
    port.send(b"waits")
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.sendto(b"dropped", ("127.0.0.2", port.number))
    port.settle()
    port.use("new")
    port.advance(0.1)
    port.answer_lookup()
    assert port.task.recv(100) == b"waits"
    assert port.lookups.empty()


class Client:
    def __init__(self, table, port):
        self.table, self.port, self.has_flow = table, port, True
        table.add(self)

    def give_up(self):
        self.has_flow = False
        self.table.remove(self)


def flow_table(files_max=10**6, lacks_files=lambda promised: False):
    def ignore(*_):
        pass

    loop = SimpleNamespace(
        now=0.0, files_max=files_max, lacks_files=lacks_files, call_later=ignore, report=ignore
    )
    return udp_flows.FlowTable(loop)


@pytest.mark.parametrize(
    ("files", "ports", "budget"),
    [(10**6, "32768 60999", 16_384), (3584, "32768 60999", 1792), (10**6, "5000\t5299\n", 200)],
)
def test_the_budget_of_flows_leaves_files_and_ephemeral_ports(
    files, ports, budget, tmp_path, monkeypatch
):
    monkeypatch.setattr(udp_flows, "PORT_RANGE", tmp_path / "range")
    udp_flows.PORT_RANGE.write_text(ports)
    table = flow_table(files)
    clients = [Client(table, number % 3) for number in range(budget + 10)]
    assert sum(client.has_flow for client in clients) == budget


def test_a_new_flow_displaces_the_least_recently_used_one_of_the_busiest_port():
    table = flow_table(files_max=8)
    quiet, used, unused, newest = (Client(table, port) for port in ("game", "dns", "dns", "dns"))
    table.touch(used)
    Client(table, "other")
    assert [one.has_flow for one in (quiet, used, unused, newest)] == [True, True, False, True]
    for _ in range(100):
        Client(table, "dns")
    assert quiet.has_flow


def test_flows_give_way_when_others_have_taken_the_files():
    clients = []
    table = flow_table(lacks_files=lambda _: sum(one.has_flow for one in clients) >= 99)
    clients += [Client(table, "dns") for _ in range(100)]
    table.free_a_file()
    assert [one.has_flow for one in clients[:3]] == [False, False, True]


def test_flows_leave_files_for_tcp_clients(port, monkeypatch):
    table, clients, taken = udp_flows.FlowTable(port.loop), [], 600
    port.loop.unwatched.update(range(10**6, 10**6 + 100))
    monkeypatch.setattr(open_files, "soft_limit", lambda: 1024)
    monkeypatch.setattr(open_files, "estimate_free", lambda fd: 1024 - taken - table._count)
    for _ in range(500):
        table.free_a_file()
        clients.append(Client(table, "dns"))
    assert not port.loop.lacks_files(promised=100)


def test_displacing_a_flow_does_not_look_at_every_port(monkeypatch):
    class Counted(udp_flows.OrderedDict):
        looks = 0

        def __len__(self):
            Counted.looks += 1
            return super().__len__()

    monkeypatch.setattr(udp_flows, "OrderedDict", Counted)
    table = flow_table(files_max=2020)
    calls = [Client(table, number) for number in range(1000)]
    Counted.looks = 0
    queries = [Client(table, "dns") for _ in range(100)]
    assert Counted.looks < 1000 and all(call.has_flow for call in calls)
    for query in queries[-10:]:
        query.give_up()
    others = [Client(table, "other") for _ in range(20)]
    assert sum(one.has_flow for one in calls + others) == 1010 and not others[0].has_flow


def test_clients_leave_most_of_the_reserve_of_files_to_the_node(port, monkeypatch):
    port.loop.unwatched.update(range(10**6, 10**6 + 100))
    monkeypatch.setattr(open_files, "estimate_free", lambda fd: open_files.reserve())
    assert not port.loop.lacks_files() and port.loop.lacks_files(open_files.reserve() // 2)


@pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")
def test_an_answer_comes_from_the_address_that_the_client_has_used():
    with socket.socket(type=socket.SOCK_DGRAM) as port, socket.socket(type=port.type) as client:
        port.bind(("0.0.0.0", 0))
        port.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        client.settimeout(WAIT_S)
        client.connect(("127.0.0.2", port.getsockname()[1]))
        client.send(b"question")
        _, ancillary, _, sender = port.recvmsg(99, udp_proxy.PKTINFO_SPACE)
        source = udp_proxy._from_address(udp_proxy._destination(ancillary))
        port.sendmsg([b"answer"], source, 0, sender)
        assert client.recv(99) == b"answer"
