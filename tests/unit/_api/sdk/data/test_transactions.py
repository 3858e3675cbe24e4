"""What a transaction's block sends, under which conditions, and what it repeats."""

from unittest.mock import AsyncMock

import pytest
import trio

from pyswarm._api.sdk.backends.local.member import Member as Backend
from pyswarm._api.sdk.data import object_removal, transactions
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    LeaseLost,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    Unavailable,
)
from pyswarm.model import replace
from support.held_objects import Member, Session, intercept, one_node


async def test_every_kind_is_created_updated_and_removed():
    async with one_node() as (_, cluster, _):
        kinds = "services", "networks", "secrets", "configs"
        async with cluster.transaction() as tx:
            tx.networks.create("a")
            tx.secrets.create("a", "x", labels={"k": "old"})
            tx.configs.create("a", "x")
            tx.services.create("a", image="app", replicas=0, secrets=["a"])
        web, _, secret, _ = handles = [await getattr(cluster, kind).get("a") for kind in kinds]
        assert secret.spec.labels == {"k": "old"}
        async with cluster.transaction() as tx:
            tx.secrets.update(secret, labels={"k": "new"})
            tx.services.update(web, replace(web.spec, labels={"k": "new"}))
        for kind, stale in ("services", web), ("secrets", secret):
            with pytest.raises(OutOfSequence, match="another writer"):
                async with cluster.transaction() as tx:
                    getattr(tx, kind).remove(stale)
            await stale.refresh()
            assert stale.spec.labels == {"k": "new"}
        web._value = replace(web.value, version=1)  # the swarm's own writes are no conflict
        async with cluster.transaction() as tx:
            for kind, handle in zip(kinds, handles, strict=True):
                getattr(tx, kind).remove(handle)
        assert not any([await getattr(cluster, kind).get("a", default=None) for kind in kinds])


async def test_a_mistake_is_refused_at_its_call_and_an_empty_block_sends_nothing(monkeypatch):
    async with one_node() as (_, cluster, members):
        web, one = (
            await cluster.services.create("web", image="app", replicas=0),
            await members.create("a", Member()),
        )
        sent = intercept(monkeypatch, Backend, "request")
        async with cluster.transaction() as tx:
            for mistake in (
                lambda: tx.services.update(web, web.spec, replicas=1),
                lambda: tx.services.update("web", replicas=1),
                lambda: tx.services.update(web, code=[trio]),
                lambda: tx.secrets.remove(web),
                lambda: tx.secrets.create("a b", "x"),
                lambda: tx.objects(Session).remove(one),
                lambda: tx.objects(Member).update("a"),
            ):
                with pytest.raises(InvalidArgument):
                    mistake()
        with pytest.raises(FailedPrecondition, match="has ended"):
            tx.services.remove(web)
        with pytest.raises(InvalidArgument, match="unknown change"):
            await transactions.TransactionRequests(cluster._backend)._commit([("rename",)])
        assert not sent and tx._closed_error().outcome != "unknown"


async def test_the_fence_of_the_cluster_or_of_any_handle_applies():
    async with one_node() as (_, cluster, _):
        async with cluster.lock("deploy") as lease:
            one, config = (
                await lease.cluster.objects(Member).create("a", Member()),
                await lease.cluster.configs.create("c", "x"),
            )
        for view, change in [
            (lease.cluster, id),
            (cluster, lambda tx: tx.configs.remove(config)),
            (cluster, lambda tx: tx.objects(Member).remove(one)),
            (cluster, lambda tx: tx.objects(Member).update(one)),
        ]:
            with pytest.raises(LeaseLost):
                async with view.transaction() as tx:
                    change(tx)
            assert tx._closed_error().outcome == "unknown"


async def test_the_steps_for_objects_carry_their_conditions(monkeypatch):
    async with one_node() as (_, cluster, members):
        one = await members.create("a", Member())
        sent, waits = (
            intercept(monkeypatch, Backend, "request", AsyncMock()),
            intercept(monkeypatch, Backend, "wait_cleaned_up"),
        )
        monkeypatch.setattr(transactions, "register_finalizers", register := AsyncMock())
        async with cluster.transaction() as tx:
            for change in {}, {"spec": Member(1)}, {"labels": {}}, {"ttl": 9}:
                tx.objects(Member).update(one, **change)
            tx.objects(Member).remove(one)
        steps = sent[0][1].steps
        assert [step.is_check for step in steps[:4]] == [True, False, False, False]
        assert {(step.generation, step.if_stamp) for step in steps} == {
            (1, one._resource.edit_stamp)
        }
        assert register.called and waits
        assert transactions._update_of(("id", 1, b"{}", {})).if_stamp == 0


async def test_only_a_services_conflict_is_retried_and_a_refusal_names_the_grant(monkeypatch):
    monkeypatch.setattr(transactions, "CHANGE_ATTEMPTS", 2)
    async with one_node() as (_, cluster, members):
        one = await members.create("a", Member())
        for error, attempts, text in [
            (OutOfSequence("web", details={"kind": "service"}), 2, "web"),
            (OutOfSequence("a"), 1, "a"),
            (PermissionDenied("no"), 1, "no"),
            (
                PermissionDenied(
                    "needs 'write=Member'", details={"id": one.id, "grant": "write=Member"}
                ),
                1,
                "needs 'write=Member:a'",
            ),
        ]:
            with monkeypatch.context() as patch, pytest.raises(type(error)) as raised:
                sent = intercept(patch, Backend, "request", error, error)
                async with cluster.transaction() as tx:
                    tx.objects(Member).remove(one)
            assert (len(sent), raised.value.message) == (attempts, text)


async def test_an_update_resolves_the_image_only_if_it_names_one(monkeypatch):
    async with one_node() as (_, cluster, _):
        web = await cluster.services.create("web", image="app", replicas=0)
        monkeypatch.setattr(
            transactions, "pin_image", pin := AsyncMock(return_value=(web.spec, None))
        )
        intercept(monkeypatch, Backend, "request", AsyncMock())
        async with cluster.transaction() as tx:
            for change in {"spec": web.spec}, {"image": "app"}, {"platforms": ["linux/arm64"]}:
                tx.services.update(web, **change)
        options = [
            (call.kwargs["force_resolve"], call.kwargs["inherits_platforms"])
            for call in pin.call_args_list
        ]
        assert options == [(False, True), (True, True), (False, False)]


async def test_remove_all_adapts_its_steps_and_reports_how_far_it_has_come(monkeypatch):
    monkeypatch.setattr(object_removal, "REMOVALS_PER_STEP", 2)
    monkeypatch.setattr(object_removal, "register_finalizers", register := AsyncMock())
    async with one_node() as (_, _, members):
        for number in range(7):
            await members.create(f"a{number}", Member())
        faults = NotFound("gone"), NotFound("gone"), None, None, Unavailable("down")
        steps = intercept(monkeypatch, ObjectRequests, "_remove_together", *faults)
        with pytest.raises(Unavailable, match="removed 3 objects") as raised:
            await members.remove_all(prefix="a")
        assert [len(step[1]) for step in steps] == [2, 1, 1, 2, 2] and register.called
        assert (raised.value.outcome, raised.value.details["after"], steps[0][1][0][1]) == (
            "unknown",
            "a2",
            0,
        )
