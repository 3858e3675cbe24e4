"""Transactions that read: what counts as a conflict, and what is repeated."""

from dataclasses import dataclass

import pytest
import trio

from pyswarm import FailedPrecondition, InvalidArgument, NotFound, OutOfSequence, Unavailable
from pyswarm._api.sdk.data.transactions import TransactionRequests
from pyswarm._core.node.coordination.object_search import ObjectSearch
from pyswarm.blocking import Block
from pyswarm.testing import LocalSwarm
from support.held_objects import one_node


@dataclass
class Account:
    balance: int


def one_more(old):
    return Account(old.balance + 1)


async def replace_b1(accounts):
    await accounts.remove("b1")
    await accounts.create("b1", Account(0), labels={"k": "v"})


async def let_b2_expire(accounts):
    await trio.sleep(61)


READS = {
    "get": lambda accounts: accounts.get("b1"),
    "missing": lambda accounts: accounts.get("b0", default=None),
    "all": lambda accounts: accounts.list(),
    "prefix": lambda accounts: accounts.list(prefix="b"),
    "label": lambda accounts: accounts.list(label="k=v"),
    "page": lambda accounts: accounts.list(after="a", limit=1),
}
WRITES = {  # each with the reads whose answer it changes
    "update": (lambda all: all.modify("b1", one_more), "get all prefix label page"),
    "remove": (lambda all: all.remove("b1"), "get all prefix label page"),
    "replace": (replace_b1, "get all prefix label page"),
    "create": (lambda all: all.create("b0", Account(0)), "missing all prefix page"),
    "label": (lambda all: all.apply("c", Account(0), labels={"k": "v"}), "all label"),
    "renew": (lambda all: all.renew("b1"), ""),
    "equal": (lambda all: all.apply("b1", Account(0), ttl=600), ""),
    "expire": (let_b2_expire, "all prefix"),
}


@pytest.mark.parametrize("write", WRITES)
async def test_a_read_conflicts_exactly_if_its_answer_has_changed(write):
    @dataclass
    class Note:
        text: str = ""

    change, expected = WRITES[write]
    async with one_node() as (_, cluster, _):
        accounts, conflicts = cluster.objects(Account), set()
        await accounts.create("b1", Account(0), labels={"k": "v"}, ttl=600)
        await accounts.create("b2", Account(0), expires_at=cluster.now() + 60)
        await accounts.create("c", Account(0))
        have_read, has_changed = trio.Semaphore(0), trio.Event()

        async def read_and_write(name):
            try:
                async with cluster.transaction() as tx:
                    await READS[name](tx.objects(Account))
                    have_read.release()
                    await has_changed.wait()
                    tx.objects(Note).create(name, Note())
            except OutOfSequence:
                conflicts.add(name)

        async with trio.open_nursery() as nursery:
            for name in READS:
                nursery.start_soon(read_and_write, name)
                await have_read.acquire()
            await change(accounts)
            has_changed.set()
        assert conflicts == set(expected.split())
        assert {
            note.name for note in await cluster.objects(Note).list()
        } == READS.keys() - conflicts


@pytest.mark.parametrize("query", [{}, {"limit": 5}, {"label": "k"}])
async def test_a_list_is_checked_against_the_writes_of_the_same_turn(query):
    async def open_first(name, cluster):
        async def attempt(tx):
            if not await tx.objects(Account).list(**query):
                tx.objects(Account).create(name, Account(0), labels={"k": "v"})

        await cluster.transact(attempt)

    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        async with trio.open_nursery() as nursery:
            for name in "abcdefgh":
                nursery.start_soon(open_first, name, cluster)
        assert len(await cluster.objects(Account).list()) == 1


async def test_contenders_lose_no_update_and_need_few_commits(monkeypatch):
    commits, commit = [], TransactionRequests._commit
    monkeypatch.setattr(
        TransactionRequests, "_commit", lambda *args: commits.append(1) or commit(*args)
    )

    async def count(accounts):
        for _ in range(10):
            seen.append((await accounts.modify("n", one_more, default=Account(0))).balance)

    async with LocalSwarm(3, 0, virtual_time=True) as swarm, trio.open_nursery() as nursery:
        seen = []
        for caller in range(16):
            nursery.start_soon(count, swarm.managers[caller % 3].objects(Account))
    assert sorted(seen) == [*range(1, 161)]
    assert len(commits) <= 2 * 160


@pytest.mark.parametrize("disturbed", ["settings", "7"])
async def test_callers_that_only_read_the_same_object_do_not_take_turns(disturbed):
    async def deposit(name):
        async def function(tx):
            await tx.objects(Account).get("settings")
            account = await tx.objects(Account).get(name)
            await trio.sleep(1)
            tx.objects(Account).update(account, one_more(account.spec))

        for _ in range(3):
            await cluster.transact(function)

    async with one_node() as (_, cluster, _):
        accounts, names = cluster.objects(Account), [*map(str, range(20))]
        for name in "settings", *names:
            await accounts.create(name, Account(0))
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                for name in names:
                    nursery.start_soon(deposit, name)
                await trio.sleep(0.5)
                await accounts.apply(disturbed, Account(1))


async def test_readers_do_not_keep_the_queue_of_earlier_writers():
    async def read(tx):
        await tx.objects(Account).get("n")
        await trio.sleep(1)

    async with one_node() as (_, cluster, _), trio.open_nursery() as nursery:
        accounts = cluster.objects(Account)
        await accounts.create("n", Account(0))
        for _ in range(20):
            nursery.start_soon(accounts.modify, "n", one_more)
        for _ in range(40):
            await trio.sleep(0.1)
            nursery.start_soon(cluster.transact, read)
        with trio.fail_after(1.5):
            await cluster.transact(read)


async def test_a_function_never_sees_a_mixed_state_even_if_it_catches_the_conflict():
    async with one_node() as (_, cluster, _):
        accounts, seen = cluster.objects(Account), []
        for name in "ab":
            await accounts.create(name, Account(0))

        async def total(tx):
            first = await tx.objects(Account).get("a")
            for name in "" if seen else "ab":
                await accounts.modify(name, one_more)
            try:
                seen.append(first.spec.balance + (await tx.objects(Account).get("b")).spec.balance)
            except OutOfSequence:
                seen.append("conflict")
            return seen[-1]

        assert await cluster.transact(total) == 2
        assert seen == ["conflict", 2]


async def test_only_an_outdated_read_is_repeated(monkeypatch):
    async with one_node() as (_, cluster, _):
        accounts, calls = cluster.objects(Account), []
        stale = await accounts.create("a", Account(0))
        await accounts.modify("a", one_more)

        def write_stale(tx):
            calls.append(tx.objects(Account).update(stale, Account(9)))

        with pytest.raises(OutOfSequence):
            await cluster.transact(write_stale)
        with pytest.raises(ZeroDivisionError):
            await accounts.modify("a", lambda old: calls.append(1) or 1 / 0)
        commit = TransactionRequests._commit

        async def lose_the_reply(*args):
            await commit(*args)
            raise Unavailable("the connection was lost", outcome="unknown")

        monkeypatch.setattr(TransactionRequests, "_commit", lose_the_reply)
        with pytest.raises(Unavailable):
            await accounts.modify("a", one_more)
        assert len(calls) == 2 and (await accounts.get("a")).spec == Account(2)


async def test_a_transaction_that_always_conflicts_gives_up_after_thirty_seconds():
    async with one_node() as (_, cluster, _):
        accounts, began = cluster.objects(Account), trio.current_time()
        await accounts.create("a", Account(0))

        async def outdated(old):
            await trio.sleep(1)
            await accounts.apply("a", one_more(old))
            return Account(-1)

        with pytest.raises(OutOfSequence, match=r"Account a has changed .* for 30 s"):
            await accounts.modify("a", outdated)
        assert 30 <= trio.current_time() - began < 32
        assert (await accounts.modify("a", one_more)).balance > 20


async def test_a_slow_transaction_does_not_keep_its_turn_from_quick_ones():
    async with one_node() as (_, cluster, _):
        accounts, attempts = cluster.objects(Account), []
        await accounts.create("a", Account(0))

        async def slow(old):
            attempts.append(trio.current_time())
            if len(attempts) < 3:
                await accounts.modify("a", one_more)
            return one_more(old)

        assert await accounts.modify("a", slow) == Account(3)
        assert attempts[-1] - attempts[0] < 2


async def test_what_a_transaction_cannot_check_is_refused():
    async with one_node() as (_, cluster, _):
        await cluster.objects(Account).create("a1", Account(0))
        async with cluster.transaction() as tx:
            accounts = tx.objects(Account)
            handle = await accounts.get("a1")
            for bypass in handle.refresh, handle.remove, lambda: handle.update(Account(1)):
                with pytest.raises(FailedPrecondition, match="would bypass the transaction"):
                    await bypass()
            accounts.update(handle, Account(1))
            for read in (
                lambda: accounts.get("a1"),
                lambda: accounts.list(prefix="a"),
                accounts.list,
            ):
                with pytest.raises(FailedPrecondition, match="own write of Account a1"):
                    await read()
            assert not await accounts.list(prefix="b")
            with pytest.raises(InvalidArgument, match="256"):
                for _ in range(255):
                    await accounts.get("A1", default=None)
        await handle.refresh()
        assert handle.spec == Account(1)
        with pytest.raises(FailedPrecondition, match="has ended"):
            await accounts.get("b")


async def test_modify_needs_an_object_or_a_default_and_a_new_spec():
    def in_place(old):
        old.balance += 1
        return old

    async with one_node() as (_, cluster, _):
        accounts, default = cluster.objects(Account), Account(0)
        with pytest.raises(NotFound):
            await accounts.modify("a", one_more)
        with pytest.raises(InvalidArgument, match="must return the new spec"):
            await accounts.modify("a", lambda old: None, default=default)
        for expected in 1, 2:
            assert await accounts.modify("a", in_place, default=default) == Account(expected)
        assert default == Account(0)
        await accounts.create("b", Account(0), ttl=5)
        await accounts.modify("b", one_more)
        assert (await accounts.get("b")).expires_at


async def test_a_default_that_could_outlast_an_expiry_is_refused():
    async with one_node() as (_, cluster, _):
        accounts = cluster.objects(Account)
        await accounts.create("a", Account(0), ttl=5)
        async with accounts.hold("b", Account(0)):
            for name in "ab":
                with pytest.raises(FailedPrecondition, match="would create a permanent object"):
                    await accounts.modify(name, one_more, default=Account(0))


async def test_checking_a_list_looks_only_at_its_objects(monkeypatch):
    looked_at, matches = [], ObjectSearch.matches
    monkeypatch.setattr(ObjectSearch, "matches", lambda *a: looked_at.append(1) or matches(*a))
    async with one_node() as (_, cluster, _):
        async with cluster.transaction() as tx:
            for number in range(300):
                tx.objects(Account).create(f"{number:03}", Account(0))
        async with cluster.transaction() as tx:
            assert len(await tx.objects(Account).list(prefix="12")) == 10
            tx.objects(Account).create("sum", Account(0))
        assert len(looked_at) == 20


def test_blocking_code_reads_without_await():
    def transfer(tx):
        accounts = tx.objects(Account)
        one, other = accounts.list()
        accounts.update(one, Account(one.spec.balance - 3))
        accounts.update(other, Account(other.spec.balance + 3))
        return one.name

    with Block(LocalSwarm(1, 0, virtual_time=True)) as swarm:
        cluster = swarm.leader()
        accounts = cluster.objects(Account)
        for name in "ab":
            accounts.modify(name, one_more, default=Account(4))
        assert cluster.transact(transfer) == "a"
        assert accounts.get("b").spec.balance == 8
