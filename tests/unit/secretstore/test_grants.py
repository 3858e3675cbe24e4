"""The grants of a secret store: their files, their order and their cost."""

import cProfile
import pstats

import pytest

from pyswarm.errors import InvalidArgument, PermissionDenied
from pyswarm.model import Task, TaskSpec
from pyswarm.secretstore import SecretStore


@pytest.fixture
def store():
    store = SecretStore()
    for name in "ab":
        store.create(name, name)
    return store


def test_a_grant_cannot_take_another_secrets_file_by_another_spelling(store):
    first = store.grant("a", "web")
    with pytest.raises(InvalidArgument, match="conflicting target"):
        store.grant("b", "web", target="/run/secrets/a")
    assert store.references("web") == (first,)
    again = store.grant("a", "web", target="/run/secrets/a", mode=0o400)
    assert store.references("web") == (again,)


def test_revoke_removes_every_file_of_one_secret_for_one_grantee(store):
    kept = store.grant("b", "web")
    for grantee, target in [("web", "x"), ("web", "y"), ("mail", "x")]:
        store.grant("a", grantee, target=target)
    store.revoke("a", "web")
    assert (store.references("web"), store.grantees("a")) == ((kept,), ("mail",))
    with pytest.raises(PermissionDenied):
        store.open("a", "web")


def test_grantees_are_in_the_order_of_their_first_grant_also_after_loading(store):
    store.grant("b", "gone")
    store.grant("b", "web")
    store.revoke("b", "gone")
    for grantee in ("mail", "gone", "web"):
        store.grant("a", grantee)
    loaded = SecretStore.load(store.dump(), store.sealer)
    assert store.grantees("a") == loaded.grantees("a") == ("web", "mail", "gone")


def test_the_calls_for_one_secret_do_not_grow_with_other_grants(store):
    def calls(name):
        with cProfile.Profile() as profile:
            store.grant(name, "web")
            store.open(name, "web")
            store.revoke(name, "web")
            store.remove(name)
        return pstats.Stats(profile).total_calls

    few = calls("a")
    for name in map(str, range(300)):
        store.create(name, name)
        store.grant(name, "web")
        store.grant(name, name)
    assert calls("b") < few + 100


def test_a_task_without_a_container_reads_what_was_granted_to_its_service(store):
    store.grant("a", "web")
    assert store.open("a", Task("task", "web", TaskSpec())) == b"a"


def test_versions_continue_after_loading(store):
    assert SecretStore.load(store.dump(), store.sealer).create("c", "c").version == 3


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda store: SecretStore(bytes(32)), "sealer must be"),
        (lambda store: store.create(1, "x"), "name must be a string"),
        (lambda store: store.create("a/b", "x"), "invalid name"),
        (lambda store: store.create("c", "x", labels=["ab"]), "labels must be"),
        (lambda store: store.set_labels("a", ["ab"]), "labels must be"),
        (lambda store: store.get(1), "id_or_name must be"),
        (lambda store: store.grant("a", ("web",)), "grantee must be"),
        (lambda store: store.grant("a", ""), "a grant needs"),
        (lambda store: store.grant("a", "web", target="x/"), "invalid target"),
        (lambda store: store.revoke("a", ["web"]), "grantee must be"),
        (lambda store: store.open("a", None), "task must be"),
        (lambda store: store.sealer.open(b"x"), "sealed must be"),
        (lambda store: store.sealer.seal("x", purpose=None), "purpose must be"),
    ],
)
def test_an_invalid_argument_is_named_and_changes_nothing(store, call, error):
    before = store.list()
    with pytest.raises(InvalidArgument, match=error):
        call(store)
    assert (store.list(), store.grantees("a")) == (before, ())
