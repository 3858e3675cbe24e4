"""The DNS server over real sockets, with a local upstream server for external names."""

from __future__ import annotations

import random
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from unittest.mock import Mock

import attrs
import pytest
import trio
from dnslib import EDNS0, QTYPE, RCODE, RR, TXT, A, DNSQuestion, DNSRecord
from hypothesis import example, given, strategies as st

from pyswarm._core.network import DnsClient, Names, NetworksView
from pyswarm._io.dataplane.dns import Forwarder, NameServer, ResolvConf, forwarder, places, server
from pyswarm.model import Network
from pyswarm.model.session import NetworkMember, NetworkNews, NetworkService
from pyswarm.model.specs import IPAMConfig, NetworkSpec, PortConfig
from support.limits import lower

HOST = "127.0.0.1"
BACK = DnsClient(("back",))


def task(number: int) -> NetworkMember:
    address = f"10.0.{number >> 8}.{number & 255}"
    return NetworkMember(f"t{number}", "n1", "", (address,), f"web.{number}", "web", (), True)


def names(tasks: int = 3) -> Names:
    view = NetworksView()
    network = Network("back", NetworkSpec(name="back"), ipam=(IPAMConfig("10.0.0.0/16"),))
    services = NetworkService("db", "db", "10.0.9.9", ("db.example",)), NetworkService("web", "web")
    members = tuple([task(number) for number in range(1, tasks + 1)])
    view.learn([NetworkNews("back", network, services=services, members=members)], full=True)
    return Names(view)


def sockets() -> list[socket.socket]:
    """Return a UDP and a TCP socket that are bound to the same port."""
    while True:
        listener = socket.create_server((HOST, 0))
        datagrams = socket.socket(type=socket.SOCK_DGRAM)
        try:
            datagrams.bind(listener.getsockname())
        except OSError:
            listener.close()
            datagrams.close()
            continue
        return [datagrams, listener]


@attrs.define
class FakeForwarder:
    """Stands in for the host's DNS servers. Each test decides what they answer."""

    reply: Callable[[DNSRecord], DNSRecord | None]
    asked: list[tuple[str, str]] = attrs.field(factory=list)
    port: int = 0

    def hear(self, data: bytes, way: str) -> bytes:
        question = DNSRecord.parse(data)
        self.asked.append((way, str(question.q.qname)))
        answer = self.reply(question)
        if answer is None:
            return b""
        packed = bytes(answer.pack())
        if way == "udp" and len(packed) > 512:
            answer.rr, answer.header.tc = [], 1
            packed = bytes(answer.pack())
        return packed

    async def run(self) -> None:
        datagrams, listener = sockets()
        self.port = listener.getsockname()[1]
        datagrams.setblocking(False)

        async def client(stream: trio.SocketStream) -> None:
            data = await forwarder.read_message(stream)
            answer = self.hear(data, "tcp")
            await stream.send_all(len(answer).to_bytes(2, "big") + answer)

        async with trio.open_nursery() as nursery:
            listening = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
            nursery.start_soon(partial(trio.serve_listeners, client, [listening]))
            with trio.socket.from_stdlib_socket(datagrams) as sock:
                while True:
                    data, at = await sock.recvfrom(5000)
                    if answer := self.hear(data, "udp"):
                        await sock.sendto(answer, at)


def elsewhere(question: DNSRecord, count: int = 1) -> DNSRecord:
    """Return an answer with addresses from the documentation range."""
    answer = question.reply()
    answer.add_answer(
        *[RR(question.q.qname, QTYPE.A, rdata=A(f"192.0.2.{n}"), ttl=60) for n in range(count)]
    )
    return answer


def failing(question: DNSRecord) -> DNSRecord:
    answer = question.reply()
    answer.header.rcode = RCODE.SERVFAIL
    return answer


@asynccontextmanager
async def served(
    *others: FakeForwarder, known: Names | None = None, client: DnsClient = BACK
) -> AsyncIterator[tuple[str, int]]:
    """Run a DNS server, and yield its address."""
    async with trio.open_nursery() as nursery:
        for one in others:
            nursery.start_soon(one.run)
        await trio.testing.wait_all_tasks_blocked()
        conf = ResolvConf(tuple([(HOST, one.port) for one in others]) or ((HOST, 1),))
        both = sockets()
        at = both[0].getsockname()
        found = NameServer(known or names(), Forwarder(lambda: conf))
        nursery.start_soon(found.serve, client, both)
        yield at
        nursery.cancel_scope.cancel()


async def send(at: tuple[str, int], data: bytes) -> bytes:
    with trio.socket.socket(type=socket.SOCK_DGRAM) as sock:
        await sock.connect(at)
        await sock.send(data)
        return await sock.recv(65_535)


async def ask(at: tuple[str, int], name: str, kind: str = "A", *, tcp: bool = False) -> DNSRecord:
    question = DNSRecord.question(name, kind)
    if not tcp:
        answer = DNSRecord.parse(await send(at, bytes(question.pack())))
    else:
        async with await trio.open_tcp_stream(*at) as stream:
            data = bytes(question.pack())
            await stream.send_all(len(data).to_bytes(2, "big") + data)
            answer = DNSRecord.parse(await forwarder.read_message(stream))
    assert answer.header.id == question.header.id
    return answer


def said(answer: DNSRecord) -> list[str]:
    return [str(one.rdata) for one in answer.rr]


@pytest.mark.parametrize("tcp", [False, True])
async def test_swarm_names_are_answered_locally(tcp: bool) -> None:
    others = FakeForwarder(elsewhere)
    async with served(others) as at:
        assert said(await ask(at, "db", tcp=tcp)) == ["10.0.9.9"]
        assert said(await ask(at, "tasks.web", tcp=tcp)) != []
        nothing = await ask(at, "DB", "AAAA", tcp=tcp)
        assert (said(nothing), nothing.header.rcode) == ([], RCODE.NOERROR)
        assert str(nothing.q.qname) == "DB."
        nobody = await ask(at, "7.7.0.10.in-addr.arpa", "PTR", tcp=tcp)
        assert nobody.header.rcode == RCODE.NXDOMAIN
        assert others.asked == []
        assert said(await ask(at, "example.com", tcp=tcp)) == ["192.0.2.0"]
        assert others.asked == [("tcp" if tcp else "udp", "example.com.")]


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize("code", [RCODE.NOERROR, RCODE.NXDOMAIN, RCODE.SERVFAIL])
async def test_an_alias_has_outside_records_and_exists_without_them(code: int, tcp: bool) -> None:
    def reply(question: DNSRecord) -> DNSRecord:
        answer = question.reply()
        answer.header.rcode = code
        if code == RCODE.NOERROR:
            answer.add_answer(RR(question.q.qname, QTYPE.TXT, rdata=TXT("outside")))
        return answer

    async with served(FakeForwarder(reply)) as at:
        answer = await ask(at, "db.example", "TXT", tcp=tcp)
        assert answer.header.rcode == RCODE.NOERROR
        assert said(answer) == (['"outside"'] if code == RCODE.NOERROR else [])
        assert said(await ask(at, "db.example", "AAAA", tcp=tcp)) == []
        assert (await ask(at, "_ldap._tcp.db.example", "SRV", tcp=tcp)).header.rcode == code


async def test_each_address_of_a_service_comes_first_in_turn() -> None:
    async with served() as at:
        answers = [said(await ask(at, "web")) for _ in range(6)]
    assert {tuple(sorted(one)) for one in answers} == {("10.0.0.1", "10.0.0.2", "10.0.0.3")}
    assert len({one[0] for one in answers}) == 3


def test_every_address_comes_first_for_clients_that_ask_in_a_pattern() -> None:
    found = NameServer(names(2), Forwarder(ResolvConf))
    questions = [bytes(DNSRecord.question(name).pack()) for name in ("web", "web", "tasks.web")]
    rounds = [
        [said(DNSRecord.parse(found.answer(BACK, one)))[0] for one in questions] for _ in range(40)
    ]
    assert [len(set(firsts)) for firsts in zip(*rounds, strict=True)] == [2, 2, 2]


async def test_changed_name_is_not_served_from_the_cache() -> None:
    view = NetworksView()
    network = Network("back", NetworkSpec(name="back"))
    view.learn([NetworkNews("back", network, services=(NetworkService("db", "db", "10.0.0.2"),))])
    known = Names(view)
    found = NameServer(known, Forwarder(ResolvConf))
    question = bytes(DNSRecord.question("db").pack())
    assert said(DNSRecord.parse(found.answer(BACK, question))) == ["10.0.0.2"]
    for update in (
        NetworkNews("back", services=(NetworkService("db", "db", "10.0.0.7"),)),
        NetworkNews("back", removed_services=("db",)),
    ):
        known.update(view.learn([update]))
        found.changed()
        answer = found.answer(BACK, question)
        if update.services:
            assert answer is not None
            assert said(DNSRecord.parse(answer)) == ["10.0.0.7"]
    assert answer is None, "the host's servers may know the name"


async def test_an_answer_that_is_too_large_is_asked_for_again_by_tcp() -> None:
    async with served(known=names(500)) as at:
        short = await ask(at, "web")
        assert (short.header.tc, len(set(said(short)))) == (1, (512 - 21) // 16)
        assert len(said(await ask(at, "web", tcp=True))) == 500
        question = DNSRecord.question("web")
        question.add_ar(EDNS0(udp_len=4096))
        assert DNSRecord.parse(await send(at, bytes(question.pack()))).header.tc == 1
    async with served(known=names(60)) as at:
        assert len(said(DNSRecord.parse(await send(at, bytes(question.pack()))))) == 60


async def test_truncated_upstream_answers_are_forwarded() -> None:
    others = FakeForwarder(partial(elsewhere, count=100))
    async with served(others) as at:
        assert (await ask(at, "large.example")).header.tc == 1
        assert len(said(await ask(at, "large.example", tcp=True))) == 100
    assert [way for way, _ in others.asked] == ["udp", "tcp"]


@pytest.mark.parametrize("first", [lambda _: None, failing], ids=["silent", "failing"])
async def test_next_upstream_server_is_tried_after_a_failure(
    first: Callable[[DNSRecord], DNSRecord | None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forwarder, "NEXT_SERVER_S", 0.05)
    async with served(FakeForwarder(first), FakeForwarder(elsewhere)) as at:
        assert said(await ask(at, "example.com")) == ["192.0.2.0"]


async def test_upstream_failures_and_missing_names_return_error_codes() -> None:
    def nothing(question: DNSRecord) -> DNSRecord:
        answer = question.reply()
        answer.header.rcode = RCODE.NXDOMAIN
        return answer

    async with served(FakeForwarder(failing)) as at:
        assert (await ask(at, "example.com")).header.rcode == RCODE.SERVFAIL
    async with served(FakeForwarder(nothing)) as at:
        assert (await ask(at, "nobody.example")).header.rcode == RCODE.NXDOMAIN
    async with served() as at:  # nobody listens there
        assert (await ask(at, "example.com")).header.rcode == RCODE.SERVFAIL


async def test_malformed_queries_get_an_error_response() -> None:
    good = bytes(DNSRecord.question("db").pack())
    two = DNSRecord.question("db")
    two.add_question(DNSQuestion("web"))
    loop = good[:12] + b"\xc0\x0c" * 9
    cases = {
        "FORMERR": [good[:18], good[:12], bytes(two.pack()), good + bytes(5000), loop],
        "NOTIMP": [good[:2] + b"\x28" + good[3:]],
        "REFUSED": [good[:-1] + b"\3"],
    }
    async with served() as at:
        for code, messages in cases.items():
            for data in messages:
                answer = await send(at, data)
                assert (answer[:2], answer[3] & 15) == (data[:2], RCODE.reverse[code]), data
        assert said(await ask(at, "db")) == ["10.0.9.9"]


def test_arbitrary_messages_do_not_crash_the_server() -> None:
    found = NameServer(names(), Forwarder(ResolvConf))
    chance = random.Random(7)
    good = bytearray(DNSRecord.question("db").pack())
    for _ in range(2000):
        data = bytearray(good)
        for _ in range(chance.randrange(1, 6)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        answer = found.answer(BACK, bytes(data[: chance.randrange(len(data) + 1)]))
        assert answer is None or answer == b"" or answer[2] & 0x80


async def test_idle_tcp_clients_are_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "CLIENT_TIMEOUT_S", 0.05)
    lower(monkeypatch, server.CONNECTIONS, 3)
    async with served() as at:
        silent = [await trio.open_tcp_stream(*at) for _ in range(6)]
        for one in silent:
            assert await one.receive_some() == b""
            await one.aclose()
        assert said(await ask(at, "db", tcp=True)) == ["10.0.9.9"]


async def test_a_new_tcp_client_displaces_an_idle_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "CLIENT_TIMEOUT_S", 10_000)
    monkeypatch.setattr(places, "TURN_S", 0.01)
    lower(monkeypatch, server.CONNECTIONS, 2)
    async with (
        served() as at,
        await trio.open_tcp_stream(*at) as busy,
        await trio.open_tcp_stream(*at) as idle,
    ):
        for stream in (busy, idle, busy):
            await stream.send_all(framed("db"))
            await forwarder.read_message(stream)
        assert said(await ask(at, "db", tcp=True)) == ["10.0.9.9"]
        assert await idle.receive_some() == b""


def framed(name: str) -> bytes:
    data = bytes(DNSRecord.question(name).pack())
    return len(data).to_bytes(2, "big") + data


@pytest.mark.parametrize("way", ["udp", "tcp"])
async def test_a_forwarder_works_without_a_server(way: str) -> None:
    upstream = FakeForwarder(elsewhere)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(upstream.run)
        await trio.testing.wait_all_tasks_blocked()
        alone = Forwarder(lambda: ResolvConf(((HOST, upstream.port),)))
        answer = await alone.ask(bytes(DNSRecord.question("a.example").pack()), by_tcp=way == "tcp")
        nursery.cancel_scope.cancel()
    assert DNSRecord.parse(answer).rr and upstream.asked == [(way, "a.example.")]


class Upstream(Forwarder):
    """Answers after ``delay``, except for names below ``silent.example``."""

    uses_tcp = False

    def __init__(self, delay: float = 0.0) -> None:
        self.delay, self.pending, self.most_pending = delay, 0, 0

    async def ask(self, question: bytes, **options: object) -> bytes:
        self.pending += 1
        self.most_pending = max(self.most_pending, self.pending)
        try:
            await trio.sleep(10 if b"silent" in question else self.delay)
        finally:
            self.pending -= 1
        return question[:2] + b"\x81\x80" + question[4:]


async def test_a_slow_answer_does_not_delay_the_next_one_of_a_tcp_connection() -> None:
    both = sockets()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(NameServer(names(), Upstream()).serve, BACK, both)
        async with await trio.open_tcp_stream(*both[0].getsockname()) as stream:
            await stream.send_all(framed("a.silent.example") + framed("good.example"))
            await stream.send_eof()
            assert b"good" in await forwarder.read_message(stream)
        nursery.cancel_scope.cancel()


async def test_a_name_of_the_swarm_does_not_wait_a_pass_for_each_forwarded_query() -> None:
    both = sockets()
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.connect(both[0].getsockname())
        for name in ["a.silent.example"] * 100 + ["web"]:
            client.send(bytes(DNSRecord.question(name).pack()))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(NameServer(names(), Upstream()).serve, BACK, both)
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            assert b"web" in client.recv(512, socket.MSG_DONTWAIT)
            nursery.cancel_scope.cancel()


class Task:
    """A task's TCP queries for outside names, without sockets so that time can be virtual."""

    def __init__(self, node: NameServer, nursery: trio.Nursery, delay: float = 0.01) -> None:
        self.node, self.nursery, self.upstream = node, nursery, Upstream(delay)
        shares = places.Places(node._forwarded), places.Places(node._connections)
        self.state = server._ClientState(BACK, self.upstream, *shares, None)
        self.answered_after: list[float] = []

    def ask(self, name: str, count: int = 1) -> None:
        async def ask() -> None:
            began = trio.current_time()
            if not (await self.node._forward(self.state, question, by_tcp=True))[3] & 15:
                self.answered_after.append(trio.current_time() - began)

        question = bytes(DNSRecord.question(name).pack())
        for _ in range(count):
            self.nursery.start_soon(ask)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    lower(monkeypatch, server.FORWARDED, 32)
    return NameServer(names(), Forwarder(ResolvConf))


class Crawler:
    """A task's UDP queries, which the server forwards to a real socket. The test answers them."""

    def __init__(self, stack: ExitStack, node: NameServer, nursery: trio.Nursery) -> None:
        self.upstream = stack.enter_context(trio.socket.socket(type=socket.SOCK_DGRAM))
        self.client = stack.enter_context(trio.socket.socket(type=socket.SOCK_DGRAM))
        self.node, self.nursery = node, nursery

    async def start(self) -> Crawler:
        await self.upstream.bind((HOST, 0))
        conf, both = ResolvConf((self.upstream.getsockname(),), timeout=1000), sockets()
        await self.client.connect(both[0].getsockname())
        self.nursery.start_soon(self.node.serve, BACK, both, Forwarder(lambda: conf))
        return self

    async def ask(self, name: str) -> tuple[bytes, tuple[str, int]]:
        """Return the query as it arrives upstream, and its sender."""
        await self.client.send(DNSRecord.question(name).pack())
        return await self.upstream.recvfrom(512)

    async def answer(self, query: bytes, sender: tuple[str, int]) -> str:
        """Return the name for which the task then gets an address."""
        await self.upstream.sendto(elsewhere(DNSRecord.parse(query)).pack(), sender)
        return str(DNSRecord.parse(await self.client.recv(512)).a.rname).rstrip(".")


@asynccontextmanager
async def crawlers(monkeypatch, count: int) -> AsyncIterator[list[Crawler]]:
    monkeypatch.setattr(places.open_files, "reserve", lambda: 16)
    monkeypatch.setattr(forwarder, "NEXT_SERVER_S", 1000)
    node = NameServer(names(), Forwarder(ResolvConf))
    with ExitStack() as stack:
        async with trio.open_nursery() as nursery:
            yield [await Crawler(stack, node, nursery).start() for _ in range(count)]
            nursery.cancel_scope.cancel()
    assert not node._forwarded.taken


async def test_no_query_waits_or_fails_however_slow_the_answers_and_few_the_files(monkeypatch):
    hosts = [f"h{number}.example" for number in range(200)]
    async with crawlers(monkeypatch, 2) as tasks:
        asked = {task: [await task.ask(host) for host in hosts] for task in tasks}
        ports = [len({sender for _, sender in queries}) for queries in asked.values()]
        assert ports == [16, 2]
        for task, queries in asked.items():
            for number in random.Random(1).sample(range(200), 200):
                assert await task.answer(*queries[number]) == hosts[number]


async def test_a_good_name_resolves_beside_any_number_of_unanswered_queries(monkeypatch):
    lower(monkeypatch, server.OPEN_QUERIES, 20)
    async with crawlers(monkeypatch, 1) as [task]:
        for number in range(20):
            await task.ask(f"h{number}.silent.example")
        good = await task.ask("good.example")
        oldest = DNSRecord.parse(await task.client.recv(512))
        assert (oldest.header.rcode, oldest.q.qname) == (RCODE.SERVFAIL, "h0.silent.example")
        assert await task.answer(*good) == "good.example"


@pytest.mark.virtual_time
@pytest.mark.parametrize(("count", "delay"), [(160, 0.9), (32, 4.0), (64, 1.2), (64, 2.0)])
async def test_a_burst_of_good_tcp_queries_succeeds(node, count: int, delay: float) -> None:
    async with trio.open_nursery() as nursery:
        task = Task(node, nursery, delay)
        task.ask("good.example", count)
    assert len(task.answered_after) == count


@pytest.mark.virtual_time
async def test_unanswered_tcp_queries_give_way_and_end_soon(node) -> None:
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        task = Task(node, nursery)
        task.ask("a.silent.example", 500)
        await trio.sleep(3)
        task.ask("good.example")
    assert task.answered_after and trio.current_time() - began < 20


@pytest.mark.virtual_time
async def test_the_report_names_the_limit_that_few_files_have_lowered(monkeypatch) -> None:
    monkeypatch.setattr(places.open_files, "reserve", lambda: 100)
    maxima = set()
    node = NameServer(names(), Upstream(), lambda _, __, fields: maxima.add(fields["maximum"]))
    async with trio.open_nursery() as nursery:
        Task(node, nursery).ask("good.example", 101)
    assert maxima == {100}


@pytest.mark.virtual_time
async def test_the_shares_of_many_tasks_do_not_use_up_the_nodes_files(monkeypatch) -> None:
    monkeypatch.setattr(places.open_files, "reserve", lambda: 32)
    node = NameServer(names(), Upstream())
    async with trio.open_nursery() as nursery:
        tasks = [Task(node, nursery) for _ in range(8)]
        for _ in range(5):
            for task in tasks:
                task.ask("a.silent.example", 4)
            await trio.sleep(1)
        assert sum(task.upstream.pending for task in tasks) <= 2 * 32
        other = Task(node, nursery)
        other.ask("good.example", 20)
    assert len(other.answered_after) == 20 and max(other.answered_after) < 0.1
    assert not node._forwarded.clients


@pytest.mark.virtual_time
async def test_a_task_that_fills_the_pool_of_its_node_delays_no_other(node) -> None:
    async with trio.open_nursery() as nursery:
        Task(node, nursery).ask("a.silent.example", 60)
        await trio.sleep(0.1)
        other = Task(node, nursery)
        other.ask("good.example", 10)
    assert len(other.answered_after) == 10 and max(other.answered_after) < 0.1


def test_resolv_conf_is_read_as_the_c_library_does() -> None:
    text = """
    # made by hand
    nameserver 192.0.2.1
    nameserver fe80::1%eth0 ; a router
    nameserver example.com
    search corp.example lab.example
    options timeout:2 attempts:9 ndots:2 rotate use-vc
    """
    found = ResolvConf.parse(text.replace("\n", "\r\n"))
    assert found.servers == (("192.0.2.1", 53), ("fe80::1%eth0", 53))
    assert found.search == ("corp.example", "lab.example")
    assert (found.timeout, found.attempts, found.rotate, found.use_tcp) == (2, 5, True, True)
    assert ResolvConf.parse("").servers == (("127.0.0.1", 53),)


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize("networks", [("vault",), ("vault", "back"), ("vault", "ingress"), ()])
async def test_internal_networks_resolve_no_outside_names(
    networks: tuple[str, ...], tcp: bool
) -> None:
    known, others = names(), FakeForwarder(elsewhere)
    spec = NetworkSpec(name="vault", internal=True)
    vault = Network("vault", spec, ipam=(IPAMConfig("10.1.0.0/24"),))
    safe = NetworkService("safe", "safe", "10.1.0.2")
    known.update(known.view.learn([NetworkNews("vault", vault, services=(safe,))], full=False))
    async with served(others, known=known, client=DnsClient(networks)) as at:
        answer = await ask(at, "example.com", tcp=tcp)
        if networks == ("vault",):
            assert (answer.header.rcode, answer.q.qname) == (RCODE.SERVFAIL, "example.com")
            assert said(await ask(at, "safe", tcp=tcp)) == ["10.1.0.2"]
            assert not others.asked
        else:
            assert said(answer) == ["192.0.2.0"]


def ask_directly(members, name, kind, ports=()):
    view = NetworksView()
    network = Network("back", NetworkSpec(name="back"), ipam=(IPAMConfig("10.0.0.0/16"),))
    services = (NetworkService("web", "web", ports=ports),)
    view.learn([NetworkNews("back", network, services=services, members=members)], full=True)
    question = bytes(DNSRecord.question(name, kind).pack())
    return DNSRecord.parse(NameServer(Names(view), None).answer(BACK, question, by_tcp=True))


@given(st.from_regex(r"[a-zA-Z0-9](\.{1,2}|[a-zA-Z0-9_-]{1,70}){1,6}", fullmatch=True))
@example("a" * 64)
@example(".".join(["a" * 62] * 4))
def test_every_name_that_docker_allows_gets_a_valid_reverse_answer(name):
    container = attrs.evolve(task(1), name=name, aliases=("0123456789ab",))
    reply = ask_directly((container,), "1.0.0.10.in-addr.arpa", "PTR")
    [target] = [str(record.rdata) for record in reply.rr]
    assert target in (f"{name.lower()}.back.", f"{name.lower()}.", "0123456789ab.")
    ports = (PortConfig(target_port=80),)
    assert ask_directly((container,), "_80._tcp.web", "SRV", ports).header.rcode == RCODE.NOERROR


def test_an_answer_above_16_kib_is_intact():
    members = tuple(
        attrs.evolve(task(n), name=f"web.{n}.{n:025}", addresses=(*task(n).addresses, f"fd00::{n}"))
        for n in range(1, 401)
    )
    reply = ask_directly(members, "_80._tcp.web", "SRV", (PortConfig(target_port=80),))
    expected = {(f"{one.name}.", address) for one in members for address in one.addresses}
    assert {(str(record.rname), str(record.rdata)) for record in reply.ar} == expected


async def test_a_bug_fails_only_its_question_and_is_logged_once(monkeypatch, caplog):
    async def fail(*args, **options):
        raise ZeroDivisionError

    name_server = NameServer(names(), Mock(ask=fail, uses_tcp=False))
    datagrams, _ = opened = sockets()

    async def code_for(name):
        with trio.socket.socket(type=socket.SOCK_DGRAM) as client:
            await client.sendto(DNSRecord.question(name).pack(), datagrams.getsockname())
            return DNSRecord.parse(await client.recv(512)).header.rcode

    async with trio.open_nursery() as nursery:
        nursery.start_soon(name_server.serve, BACK, opened)
        assert await code_for("outside.example") == RCODE.SERVFAIL
        with monkeypatch.context() as patch:
            patch.setattr(server, "answer_of", lambda *args: 1 / 0)
            assert await code_for("db") == RCODE.SERVFAIL
        assert await code_for("db") == RCODE.NOERROR
        nursery.cancel_scope.cancel()
    assert caplog.text.count("a DNS question failed") == 1
