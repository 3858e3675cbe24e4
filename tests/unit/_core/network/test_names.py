"""DNS names of services and tasks, as resolved from within a network."""

from __future__ import annotations

from ipaddress import ip_address
from random import Random

import attrs
import pytest

from pyswarm._core.network import Answer, DnsClient, Names, NetworksView, answer
from pyswarm._core.network.hosts import LINES, HostsTable
from pyswarm.model.session import NetworkNews, NetworkService
from support.network_names import BACK, network, task

FRONT = NetworkNews(
    "front",
    network("front", "10.0.2.0/24"),
    services=(NetworkService("db", "db", "10.0.2.2"), NetworkService("lb", "lb", "10.0.2.3")),
)


@pytest.fixture
def view() -> NetworksView:
    found = NetworksView()
    found.learn((BACK, FRONT), full=True)
    return found


def said(answer: Answer | None) -> list[str] | str:
    if answer is None:
        return "asks others"
    return [one.value for one in answer.records] if answer.exists else "does not exist"


@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        ("db", "A", ["10.0.1.2"]),
        ("dB.", "A", ["10.0.1.2"]),
        ("mysql", "A", ["10.0.1.2"]),
        ("tasks.db", "A", ["10.0.1.3"]),
        ("tasks.mysql", "A", ["10.0.1.3"]),
        ("db.back", "A", ["10.0.1.2"]),
        ("tasks.db.back", "A", ["10.0.1.3"]),
        ("db.1.db1", "A", ["10.0.1.3"]),
        ("db.2.db2", "A", "asks others"),
        ("web", "A", ["10.0.1.5", "10.0.1.6"]),
        ("web", "AAAA", ["fd00::5"]),
        ("db", "AAAA", []),
        ("db", "MX", []),
        ("idle", "A", []),
        ("host-1", "A", "asks others"),
        ("lb", "A", "asks others"),
        ("db.front", "A", "asks others"),
        ("example.net", "A", "asks others"),
        ("example.com", "A", ["10.0.1.5", "10.0.1.6"]),
        *[
            ("example.com", kind, "asks others")
            for kind in ("SOA", "NS", "TXT", "MX", "CAA", "SRV")
        ],
        ("_http._tcp.example.com", "SRV", ["web.1.web1", "web.2.web2"]),
        ("_80._tcp.example.com", "TLSA", "asks others"),
        ("_ldap._tcp.example.com", "SRV", "asks others"),
        ("_acme-challenge.git.example.com", "TXT", "asks others"),
        ("_dmarc.example.web", "TXT", "asks others"),
        ("2.1.0.10.in-addr.arpa", "PTR", ["db.back"]),
        ("3.1.0.10.in-addr.arpa", "PTR", ["db.1.db1.back"]),
        ("4.1.0.10.in-addr.arpa", "PTR", "does not exist"),
        ("4.3.0.10.in-addr.arpa", "PTR", "asks others"),
        ("300.1.0.10.in-addr.arpa", "PTR", "asks others"),
        ("_http._tcp.web", "SRV", ["web.1.web1", "web.2.web2"]),
        ("_80._tcp.web", "SRV", ["web.1.web1", "web.2.web2"]),
        ("_80._udp.web", "SRV", []),
        ("_80._tcp.nobody", "SRV", "asks others"),
    ],
)
def test_names_resolve_on_a_single_network(
    view: NetworksView, name: str, kind: str, expected: object
) -> None:
    assert said(answer(Names(view), DnsClient(("back",)), name, kind)) == expected


def test_first_network_of_the_client_takes_precedence(view: NetworksView) -> None:
    names, both = Names(view), DnsClient(("front", "back"))
    assert said(answer(names, both, "db", "A")) == ["10.0.2.2"]
    assert said(answer(names, both, "db.back", "A")) == ["10.0.1.2"]
    assert said(answer(names, both, "web", "A")) == ["10.0.1.5", "10.0.1.6"]
    assert said(answer(names, DnsClient(), "db", "A")) == "asks others"


def test_a_port_leads_to_the_address_and_port_of_each_task(view: NetworksView) -> None:
    found = answer(Names(view), DnsClient(("back",)), "_http._tcp.web", "SRV")
    assert found is not None
    assert {one.port for one in found.records} == {80}
    assert [one.value for one in found.more] == ["10.0.1.5", "fd00::5", "10.0.1.6"]


def test_tasks_without_networks_of_their_own_get_loopback_addresses(view: NetworksView) -> None:
    names, client = Names(view), DnsClient(("back",), on_loopback=True)
    [vip] = said(answer(names, client, "db", "A"))
    [task] = said(answer(names, client, "tasks.db", "A"))
    assert (vip[:4], vip.rpartition(".")[2], task.rpartition(".")[2]) == ("127.", "2", "3")
    assert vip.rpartition(".")[0] == task.rpartition(".")[0]
    reverse = ip_address(task).reverse_pointer
    assert said(answer(names, client, reverse, "PTR")) == ["db.1.db1.back"]
    assert said(answer(names, client, "web", "AAAA")) == []


def test_incremental_updates_give_the_same_answers_as_a_rebuild(view: NetworksView) -> None:
    """Removed tasks leave no names behind, and all state can be derived from the view."""
    names, client = Names(view), DnsClient(("back", "front"))
    changes = [
        NetworkNews("back", members=(task("db", 3, "10.0.1.7"),), removed_members=("db1",)),
        NetworkNews("back", services=(NetworkService("db", "store", "10.0.1.2"),)),
        NetworkNews("back", removed_services=("web",), removed_members=("web1", "web2")),
        NetworkNews("front", is_gone=True),
        NetworkNews("back", members=(task("db", 3, "10.0.1.7", runs=False),)),
    ]
    asked = ["db", "store", "tasks.db", "tasks.store", "web", "lb", "db.1.db1", "db.3.db3"]
    for change in changes:
        names.update(view.learn([change]))
        new = Names(view)
        assert [answer(names, client, one) for one in asked] == [
            answer(new, client, one) for one in asked
        ]
        assert sorted(names.all_of(["back"])) == sorted(new.all_of(["back"]))
    assert list(names.all_of(["back", "front"])) == ["idle", "store"]
    assert said(answer(names, client, "tasks.store", "A")) == []


@pytest.mark.parametrize("on_loopback", [False, True])
def test_a_hosts_table_agrees_with_dns_after_every_change(
    view: NetworksView, on_loopback: bool
) -> None:
    names, client, rng = Names(view), DnsClient(("back", "front"), on_loopback), Random(1)
    table = HostsTable(names, client)
    for step in range(150):
        service = rng.choice(["db", "web"])
        one = task(service, rng.randrange(4), f"10.0.1.{step + 10}", runs=rng.random() < 0.8)
        changes = [
            *[NetworkNews("back", members=(one,))] * 3,
            NetworkNews("back", removed_members=(one.id,)),
            NetworkNews("back", removed_services=(service,)),
            NetworkNews("back", services=BACK.services),
            rng.choice([BACK, FRONT, NetworkNews("front", is_gone=True)]),
        ]
        for key in view.learn([rng.choice(changes)]):
            before = names.of(key)
            names.update([key])
            table.invalidate(key, before + names.of(key))
        expected = [
            f"{record.value}\t{asked}"
            for name in names.all_of(client.networks)
            for asked in (name, f"tasks.{name}")
            for record in (answer(names, client, asked, "A") or Answer()).records
        ]
        assert sorted(table.text().splitlines()) == sorted(expected)


def test_hosts_table_at_its_line_limit_keeps_the_service_names(view: NetworksView) -> None:
    many = tuple(task("db", n, f"10.1.{n // 250}.{n % 250}") for n in range(LINES.maximum // 2 + 9))
    view.learn([NetworkNews("back", members=many)])
    lines = HostsTable(Names(view), DnsClient(("back", "front"))).text().splitlines()
    assert len(lines) == LINES.maximum and "10.0.2.3\tlb" in lines


def test_a_starting_task_has_only_its_host_name_and_yields_it_to_a_healthy_task(view) -> None:
    names, client = Names(view), DnsClient(("back",))
    starting = attrs.evolve(task("db", 2, "10.0.1.4", runs=False), early_name="Peer")
    names.update(view.learn((NetworkNews("back", members=(starting,)),), full=False))
    assert said(answer(names, client, "peer", "A")) == ["10.0.1.4"]
    assert said(answer(names, client, "tasks.db", "A")) == ["10.0.1.3"]
    healthy = attrs.evolve(task("db", 1, "10.0.1.3"), aliases=("peer",))
    names.update(view.learn((NetworkNews("back", members=(healthy,)),), full=False))
    assert said(answer(names, client, "peer", "A")) == ["10.0.1.3"]
