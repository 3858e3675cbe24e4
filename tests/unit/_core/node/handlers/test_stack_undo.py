"""The requests that undo a pipeline's own deployment, or a rotation in a stack."""

import pytest
from attrs import evolve

from pyswarm import FailedPrecondition, service_spec
from pyswarm._core.node.handlers import stack_undo
from pyswarm._core.orchestrator.update_state import Event, advance
from pyswarm.model import NetworkSpec, SecretReference, SecretSpec
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import SpecHistory
from pyswarm.model.requests import (
    CreateNetwork,
    CreateSecret,
    CreateService,
    RemoveService,
    RollBackService,
    Together,
    UpdateService,
)
from pyswarm.model.states import SpecVerdict
from support.control_harness import ControlHarness, sealed

LABELS = {NAMESPACE: "shop"}


class Shop(ControlHarness):
    """A stack without reconcilers, whose services mount a version of the secret "key"."""

    def __init__(self):
        super().__init__()
        self.ask(CreateSecret(SecretSpec("key"), sealed()))

    def __getitem__(self, name):
        return self.store.by_name("service", name)

    def step(self, name, image, key="key", **options):
        secret = SecretReference(self.store.by_name("secret", key).id, key, "key")
        spec = service_spec(name, image=image, secrets=[secret], **{"labels": LABELS, **options})
        old = self[name]
        return UpdateService(old.id, old.version, spec) if old else CreateService(spec)

    def update(self, *args, **options):
        self.ask(self.step(*args, **options))

    def send(self, *steps):
        self.ask(request := Together(steps, "shop", stack_undo.inverse_steps(self.store, steps)))
        return request

    def identify(self, request):
        return stack_undo.identify_deployment(self.store, "shop", request)

    def deploy(self, *args, **options):
        return self.identify(self.send(self.step(*args, **options)))

    def undo(self, own, is_own=True):
        request = stack_undo.own_rollback_request(self.store, "shop", *own, is_own=is_own)
        self.ask(request)
        return request

    def roll_back(self, **options):
        self.ask(request := stack_undo.rollback_request(self.store, "shop", **options))
        return request

    def add_version(self):
        replaces = (self.store.by_name("secret", "key").id,)
        self.ask(CreateSecret(SecretSpec("key_v2"), sealed(), replaces=replaces))

    def judge_web(self, verdict):
        web = self["web"]
        if verdict is SpecVerdict.FAILED:
            web = advance(advance(web, Event.BEGIN, self.now), Event.FAIL, self.now)
        history = evolve(web.spec_history or SpecHistory(), current=verdict)
        self.put(evolve(web, spec_history=history))

    def release(self, name="web"):
        container = self[name].spec.task.container
        return container.image, container.secrets[0].secret_name


@pytest.fixture
def shop():
    shop = Shop()
    shop.send(shop.step("web", "v1"), shop.step("db", "v1"))
    shop.judge_web(SpecVerdict.PROVEN)
    return shop


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_rollback_undoes_a_rotation_in_exactly_the_services_that_have_it(shop, replicas):
    shop.deploy("cache", "v1")
    shop.add_version()
    shop.update("db", "v1", "key_v2")
    if replicas > 1:
        shop.update("db", "v1", "key_v2", replicas=replicas)
    shop.update("web", "v1", "key_v2")
    assert [isinstance(step, RollBackService) for step in shop.roll_back().steps] == [
        True,
        replicas == 1,
    ]
    assert shop.release() == shop.release("db") == ("v1", "key")
    assert shop["db"].spec.mode.replicas == replicas


def test_undoing_a_release_with_a_new_secret_leaves_other_services_alone(shop):
    shop.add_version()
    shop.update("db", "v1", "key_v2")
    shop.update("web", "v2", "key_v2")
    shop.roll_back()
    assert shop.release("db") == ("v1", "key_v2")


def test_undoing_a_return_to_an_old_secret_rotates_no_other_service(shop):
    shop.add_version()
    shop.update("web", "v1", "key_v2")
    shop.roll_back()
    shop.roll_back()
    assert (shop.release(), shop.release("db")) == (("v1", "key_v2"), ("v1", "key"))


def test_a_docker_swarm_undoes_only_the_service_that_was_written(shop):
    shop.add_version()
    shop.deploy("db", "v1", "key_v2")
    shop.update("web", "v1", "key_v2")
    shop.roll_back(is_own=False)
    assert shop.release("db") == ("v1", "key_v2")


def test_a_deployment_knows_its_release_although_another_was_faster_than_its_read(shop):
    shop.update("outsider", "v1", labels={})
    request = shop.send(shop.step("web", "v2"))
    shop.deploy("web", "v3")
    version, changes = shop.identify(request)
    assert version == 0
    assert {one.name: one.is_replaced(shop.store) for one in changes} == {"web": True, "db": False}


def test_a_deployment_knows_its_release_although_it_was_rolled_back_before_its_read(shop):
    before, request = shop["web"], shop.send(shop.step("web", "v2"))
    shop.put(evolve(before, version=shop["web"].version, spec_written=shop.store.version + 1))
    _, (web, _) = shop.identify(request)
    assert web.is_undone(shop.store, shop["web"])


def test_a_step_that_wrote_no_spec_is_not_reported_as_undone(shop):
    _, (web, _) = shop.identify(Together((shop.step("web", "v1"),)))
    assert web.is_in_place(shop.store, shop["web"])


def test_a_return_to_the_earlier_spec_undoes_only_the_deployment_that_changed_it(shop):
    (_, (changed, _)), (_, (kept, _)) = shop.deploy("web", "v2"), shop.deploy("db", "v2")
    shop.update("web", "v1")
    assert changed.is_undone(shop.store, shop["web"])
    assert kept.is_replaced(shop.store)


def test_only_the_removal_of_an_added_service_undoes_its_deployment():
    shop = Shop()
    _, first = shop.identify(shop.send(shop.step("web", "v1"), shop.step("db", "v1")))
    _, second = shop.deploy("cache", "v1")
    assert not stack_undo.undone_creations(shop.store, "shop", second)
    shop.send(RemoveService(shop["db"].id), RemoveService(shop["cache"].id))
    assert not stack_undo.undone_creations(shop.store, "shop", first)
    (undone,) = stack_undo.undone_creations(shop.store, "shop", second)
    assert undone.spec.name == "cache"


def test_a_stack_without_a_record_has_no_deployment_to_undo():
    shop = Shop()
    shop.update("web", "v1")
    version, changes = shop.identify(Together())
    assert not stack_undo.undone_creations(shop.store, "shop", changes)
    assert not stack_undo.remaining_network_removals(shop.store, Together()).steps
    with pytest.raises(FailedPrecondition, match="not the last change"):
        shop.undo((version, changes))


@pytest.mark.parametrize(("change", "name"), [(Shop.update, "web"), (Shop.deploy, "cache")])
def test_a_later_release_prevents_the_undo(shop, change, name):
    own = shop.deploy("web", "v2")
    change(shop, name, "v3")
    with pytest.raises(FailedPrecondition, match="not the last change"):
        shop.undo(own)


def test_a_later_label_prevents_the_undo_only_in_a_docker_swarm(shop):
    own = shop.deploy("web", "v2")
    shop.update("db", "v1", labels={**LABELS, "team": "a"})
    with pytest.raises(FailedPrecondition, match="not the last change"):
        shop.undo(own, is_own=False)
    shop.undo(own)
    assert shop.release() == ("v1", "key")


def test_an_undo_removes_an_added_service_although_another_is_gone(shop):
    own = shop.deploy("cache", "v1")
    shop.ask(RemoveService(shop["db"].id))
    shop.undo(own)
    assert shop["cache"] is None


def test_an_undo_restores_a_service_that_was_created_again(shop):
    own = shop.deploy("web", "v2")
    shop.ask(RemoveService(shop["web"].id))
    shop.update("web", "v2")
    shop.undo(own)
    assert shop.release() == ("v1", "key")


@pytest.mark.parametrize(("is_own", "image"), [(True, "v1"), (False, "bad1")])
def test_an_undo_skips_a_failed_release_except_in_a_docker_swarm(shop, is_own, image):
    shop.deploy("web", "bad1")
    shop.judge_web(SpecVerdict.FAILED)
    shop.undo(shop.deploy("web", "bad2"), is_own)
    assert shop.release() == (image, "key")


def test_a_service_that_was_rolled_back_and_scaled_is_not_undone_again(shop):
    own = shop.deploy("web", "v2")
    shop.ask(RollBackService(shop["web"].id, shop["web"].version))
    shop.update("web", "v1", replicas=3)
    with pytest.raises(FailedPrecondition, match="already been rolled back"):
        shop.undo(own)


@pytest.mark.parametrize(("mode", "image"), [("replicated", "v2"), ("replicated-job", "v1")])
def test_a_service_that_has_never_started_keeps_its_release_unlike_a_job(shop, mode, image):
    shop.deploy("late", "v1", mode=mode)
    own = shop.identify(shop.send(shop.step("web", "v2"), shop.step("late", "v2", mode=mode)))
    shop.put(evolve(shop["late"], after=(("db", "service_started"),)))
    shop.undo(own)
    assert shop.release("late") == (image, "key")


@pytest.mark.parametrize(
    ("verdict", "image"), [(SpecVerdict.STARTED, "v2"), (SpecVerdict.FAILED, "v1")]
)
def test_undoing_a_scaling_keeps_the_release_unless_that_has_failed(shop, verdict, image):
    shop.deploy("web", "v2")
    own = shop.deploy("web", "v2", replicas=2)
    shop.judge_web(verdict)
    shop.undo(own)
    assert shop.release() == (image, "key")


@pytest.mark.parametrize(("name", "replicas"), [("web", 3), ("db", 1)])
def test_an_undo_after_scaling_restores_the_last_good_spec_or_else_the_record(shop, name, replicas):
    own = shop.deploy(name, "v2")
    shop.update(name, "v2", replicas=3)
    shop.undo(own)
    assert (shop.release(name), shop[name].spec.mode.replicas) == (("v1", "key"), replicas)


@pytest.mark.parametrize(
    ("verdict", "key"), [(SpecVerdict.STARTED, "key_v2"), (SpecVerdict.FAILED, "key")]
)
def test_an_undo_keeps_a_later_rotation_unless_the_service_fails(shop, verdict, key):
    shop.deploy("web", "bad")
    own = shop.deploy("web", "v2")
    shop.add_version()
    shop.update("web", "v2", "key_v2", replicas=3)
    shop.judge_web(verdict)
    shop.undo(own)
    assert (shop.release(), shop["web"].spec.mode.replicas) == (("v1", key), 3)


def test_undoing_a_scaling_after_a_rotation_keeps_the_release(shop):
    shop.deploy("web", "v2")
    own = shop.deploy("web", "v2", replicas=2)
    shop.add_version()
    shop.update("web", "v2", "key_v2", replicas=2)
    shop.undo(own)
    assert (shop.release(), shop["web"].spec.mode.replicas) == (("v2", "key_v2"), 1)


def test_a_secret_that_the_deployment_brought_is_undone_with_it(shop):
    shop.add_version()
    shop.undo(shop.deploy("web", "v2", "key_v2"))
    assert shop.release() == ("v1", "key")


def test_the_removal_of_networks_does_not_overwrite_a_later_deployments_record(shop):
    network = shop.ask(CreateNetwork(NetworkSpec("back", labels=LABELS)))
    shop.deploy("cache", "v1", networks=[network.id])
    request = shop.roll_back()
    assert stack_undo.remaining_network_removals(shop.store, request).steps
    shop.deploy("web", "v2")
    assert stack_undo.remaining_network_removals(shop.store, request) == Together()


def test_a_deployment_is_recognized_by_the_services_in_its_record(shop):
    request = shop.send(CreateNetwork(NetworkSpec("back", labels=LABELS)), shop.step("web", "v2"))
    shop.ask(Together((), "shop", request.back[1:]))
    shop.undo(shop.identify(request))
    assert shop.release() == ("v1", "key")


def test_adding_a_service_can_be_undone_although_all_others_were_updated_too(shop):
    request = shop.send(*(shop.step(name, "v2") for name in ("web", "db", "cache")))
    _, changes = shop.identify(request)
    shop.roll_back()
    assert stack_undo.undone_creations(shop.store, "shop", changes)


def test_a_new_label_of_a_secret_is_no_rotation(shop):
    shop.deploy("web", "v2")
    own, key = shop.deploy("web", "v3"), shop.store.by_name("secret", "key")
    shop.put(evolve(key, spec=evolve(key.spec, labels={"team": "a"})))
    (step,) = shop.undo(own).steps
    assert isinstance(step, RollBackService) and shop.release() == ("v2", "key")


@pytest.mark.parametrize(
    ("verdict", "image"), [(SpecVerdict.UNKNOWN, "previous"), (SpecVerdict.FAILED, "v1")]
)
def test_an_undo_after_a_rotation_skips_the_previous_spec_only_if_it_failed(shop, verdict, image):
    shop.deploy("web", "previous")
    shop.judge_web(verdict)
    own = shop.deploy("web", "v2")
    shop.add_version()
    # An update that awaits approval keeps its previous spec through a rotation.
    shop.put(evolve(shop["web"], spec=shop.step("web", "v2", "key_v2").spec))
    shop.undo(own)
    assert shop.release() == (image, "key_v2")


def test_an_overtaken_deployment_is_undone_by_a_rollback_to_the_spec_before_it(shop):
    shop.update("web", "v2")
    before, request = shop["web"], shop.send(shop.step("web", "v3"))
    written = shop["web"]
    shop.deploy("db", "v2")
    _, (web, _) = shop.identify(request)
    assert web.is_in_place(shop.store, written) and web.is_undone(shop.store, before)
