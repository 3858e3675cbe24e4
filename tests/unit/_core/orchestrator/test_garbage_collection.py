"""Objects whose owner is gone, and code that nothing needs, are removed, and nothing else is."""

import pytest

from pyswarm._core.orchestrator.code import UnusedCode
from pyswarm._core.orchestrator.owners import OwnedObjects, discard
from pyswarm.model import TaskState, replace
from pyswarm.model.custom_objects.kinds import STACK_RECORD
from pyswarm.model.objects import (
    Config,
    Extension,
    Lock,
    Network,
    NetworkAttachment,
    Resource,
    Service,
    Task,
)
from pyswarm.model.requests import CreateService, RemoveService, RollBackService, Together
from pyswarm.model.settings.code import CODE_ROOT, KEEP_S, part_name
from pyswarm.model.specs import (
    ConfigReference,
    ConfigSpec,
    ContainerSpec,
    ExtensionSpec,
    NetworkSpec,
    PortConfig,
    ResourceSpec,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.model.wire import packed
from support.reconciler_harness import WHY, ReconcilerHarness, make_spec


class Swarm(ReconcilerHarness):
    """Objects of the kind ``Final`` have a finalizer."""

    def __init__(self, *objects, finalizer_until=0.0, **options):
        super().__init__(0, reconcilers=[OwnedObjects, UnusedCode], ingress=False, **options)
        self.kinds = {}
        final = Extension(
            "Final", ExtensionSpec("Final"), has_finalizer=True, finalizer_until=finalizer_until
        )
        self.turn(
            lambda tx: [tx.create(e, WHY) for e in (final, Extension("App", ExtensionSpec("App")))]
        )
        self.add(*objects)

    def add(self, *objects):
        self.kinds |= {obj.id: type(obj).__name__.lower() for obj in objects}
        self.turn(lambda tx: [tx.create(obj, WHY) for obj in objects])
        self.run(0)

    def delete(self, id):
        self.turn(lambda tx: tx.delete(self.kinds[id], id, WHY))
        self.run(0)

    def get(self, id):
        return self.store.get(self.kinds[id], id)

    def left(self):
        """List the remaining objects, with a star if they wait for their finalizers."""
        objects = filter(None, map(self.get, self.kinds))
        return " ".join(obj.id + "*" * getattr(obj, "pending_delete", False) for obj in objects)


def resource(id, owner="", kind="App", name=""):
    return Resource(id, ResourceSpec(f"{kind}/{name or id}", kind), owner=owner)


def service(id, owner="", **keys):
    return Service(id, make_spec(id, **keys), owner=owner)


def config(id, owner=""):
    return Config(id, ConfigSpec(id), owner=owner)


def using(name):
    reference = ConfigReference(name, name, f"{CODE_ROOT}/0")
    return ServiceSpec("user", TaskSpec(ContainerSpec(image="app", configs=(reference,))))


each_owner = pytest.mark.parametrize(
    "top", [resource("top"), Lock("top", "top", 9)], ids=["object", "lock"]
)


@each_owner
@pytest.mark.parametrize("options", [{}, {"changes_max": 2, "twins": False}])
def test_everything_below_a_removed_owner_is_removed(top, options):
    owned = resource("child", "top"), service("web", "child"), config("file", "top")
    swarm = Swarm(
        top, *owned, service("free"), resource("other"), config("its", "other"), **options
    )
    swarm.turn(lambda tx: tx.update(replace(swarm.get("other"), generation=7), WHY))
    assert swarm.left() == "top child web file free other its"
    swarm.delete("top")
    assert swarm.left() == "free other its"


@each_owner
@pytest.mark.parametrize("parent", ["top", "child"])
def test_an_owners_other_objects_stay_until_its_finalizers_have_run(top, parent):
    others = service("web", "top"), resource("plain", "top"), config("file", "top")
    swarm = Swarm(top, *others, resource("child", "top"), resource("db", parent, "Final"))
    generation = swarm.get("db").generation
    swarm.delete("top")
    assert swarm.left() == f"web plain file {'child ' * (parent == 'top')}db*"
    swarm.turn(lambda tx: discard(tx, swarm.get("db"), WHY))
    assert swarm.get("db").generation == generation + 1
    swarm.turn(lambda tx: discard(tx, swarm.get("db"), WHY, force=True))
    assert swarm.left() == ""


@pytest.mark.parametrize(("until", "left"), [(1000.0, "db*"), (999.0, "")])
def test_a_withdrawn_finalizer_applies_only_to_earlier_objects(until, left):
    swarm = Swarm(resource("top"), resource("db", "top", "Final"), finalizer_until=until)
    swarm.delete("top")
    assert swarm.left() == left


@pytest.mark.parametrize("has_heir", [False, True])
def test_an_object_stays_while_it_is_used_and_passes_to_a_new_owner_of_that_name(has_heir):
    swarm = Swarm(resource("top"), config("file", "top"), Service("user", using("file")))
    swarm.delete("top")
    assert swarm.get("file").owner == "App/top"
    if has_heir:
        swarm.add(resource("heir", name="top"))
        assert swarm.get("file").owner == "heir"
    swarm.delete("user")
    assert swarm.left() == ("file heir" if has_heir else "")


def test_the_rotated_version_of_an_ownerless_object_is_removed_too():
    swarm = Swarm(
        resource("top"), config("file", "top"), Service("user", using("file")), twins=False
    )
    swarm.delete("top")
    swarm.add(config("file-v2", "App/top"))
    swarm.delete("user")
    assert swarm.left() == ""


@pytest.mark.parametrize(
    ("heirs", "left"), [([], ""), ([resource("heir", name="top")], "web heir")]
)
def test_a_new_leader_finishes_the_work_unless_a_new_owner_may_have_seen_the_object(heirs, left):
    swarm = Swarm(service("web", "App/top"), *heirs, twins=False)
    swarm.rebuild()
    swarm.run(0)
    assert swarm.left() == left
    assert not heirs or swarm.get("web").owner == "heir"


def test_an_object_is_not_removed_in_the_turn_that_has_changed_it():
    swarm = Swarm(resource("top"), resource("child", "top"))
    changed = replace(swarm.get("child"), generation=7)
    swarm.turn(lambda tx: (tx.update(changed, WHY), tx.delete("resource", "top", WHY)))
    assert swarm.left() == "child"
    swarm.run(0)
    assert swarm.left() == ""


ATTACHED = Task(
    "user", "", TaskSpec(), state=TaskState.RUNNING, networks=(NetworkAttachment("net"),)
)


@pytest.mark.parametrize(
    ("is_ingress", "user", "stays"),
    [
        (False, ATTACHED, True),
        (False, replace(ATTACHED, state=TaskState.FAILED), False),
        (False, replace(ATTACHED, desired_state=TaskState.SHUTDOWN), False),
        (False, service("user", ports=[PortConfig(80)]), False),
        (True, service("user", ports=[PortConfig(80)]), True),
        (True, service("user"), False),
    ],
)
def test_a_network_stays_while_it_is_used(is_ingress, user, stays):
    swarm = Swarm(
        resource("top"), Network("net", NetworkSpec("net", ingress=is_ingress), owner="top"), user
    )
    swarm.delete("top")
    assert (swarm.get("net") is not None) == stays


PART = part_name(b"code")
UNDO = Together((RemoveService("a"), RollBackService("b", 1), CreateService(using(PART))))


@pytest.mark.parametrize(
    "user",
    [
        Service("user", using(PART)),
        Service("user", make_spec("user"), previous_spec=using(PART)),
        Task("user", "", using(PART).task, state=TaskState.RUNNING),
        Resource("user", ResourceSpec("stack", STACK_RECORD, packed(UNDO))),
    ],
    ids=["service", "rollback", "task", "stack"],
)
def test_code_stays_while_something_may_run_it(user):
    swarm = Swarm(config(PART), config("file"), user)
    swarm.add(Task("ended", "", using(PART).task, state=TaskState.COMPLETE))
    swarm.twins = False  # a reconciler that is rebuilt at the time of a search waits for the next
    swarm.rebuild()
    swarm.run(3 * KEEP_S)
    assert swarm.get(PART)
    swarm.delete("user")
    swarm.run(KEEP_S)
    assert swarm.left() == "file ended"


def test_uploaded_code_stays_long_enough_to_create_its_service():
    swarm = Swarm(config(PART), twins=False)
    swarm.run(KEEP_S - 1)
    assert swarm.left() == PART
    swarm.run(KEEP_S)
    assert swarm.left() == ""


def test_unused_code_is_removed_by_the_first_search_at_which_it_is_old_enough():
    swarm = Swarm(twins=False)
    swarm.run(-swarm.now % KEEP_S)  # searches happen at multiples of this interval
    swarm.add(config(PART))
    swarm.run(KEEP_S)
    assert swarm.left() == ""


def test_an_owned_object_of_an_unregistered_kind_awaits_no_finalizer():
    swarm = Swarm(resource("top"), resource("child", "top", kind="Unregistered"))
    swarm.delete("top")
    assert swarm.left() == ""
