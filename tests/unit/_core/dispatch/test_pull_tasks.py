"""The node of a running task pulls the image of a successor that has no node yet."""

import pytest

from pyswarm.model import ContainerSpec, Node, NodeDescription, Task, TaskSpec, TaskState, replace
from pyswarm.model.encoding.formats import FORMAT, FORMAT_LABEL
from pyswarm.model.settings.auth import auth_text
from pyswarm.model.settings.pulls import PULLS_LABEL
from support.control_harness import sealed
from support.dispatcher_harness import MANAGERS, DispatcherHarness

OLD = Task("old", "s", TaskSpec(), slot=1, node_id="n", state=TaskState.RUNNING)
NEW = Task(
    "new",
    "s",
    TaskSpec(ContainerSpec("web:2", registry_auth=auth_text(sealed()))),
    slot=1,
    state=TaskState.PENDING,
    desired_state=TaskState.READY,
    pull_node="n",
)


def opened(*tasks, can_pull=True):
    """Return a harness, and the first assignments of node n."""
    labels = {FORMAT_LABEL: str(FORMAT)} | ({PULLS_LABEL: "1"} if can_pull else {})
    node = Node("n", description=NodeDescription("n", engine_labels=labels))
    harness = DispatcherHarness("n")
    harness.write(replace(harness.store.swarm, format=FORMAT), node, *tasks)
    harness.dispatcher.opened(node, "n", harness.store, MANAGERS, harness.now)
    return harness, harness.said()[-1]


def test_a_pull_task_comes_with_the_credentials_for_the_new_image():
    harness, _ = opened(OLD)
    (message,) = harness.commit(NEW)
    assert [(one.id, one.spec.container.image) for one in message.tasks] == [("new-pull", "web:2")]
    assert [(one.id, one.payload) for one in message.dependencies] == [("new-pull", sealed())]


@pytest.mark.parametrize("change", [{"pull_node": ""}, {"desired_state": TaskState.SHUTDOWN}])
def test_a_node_loses_a_pull_task_and_its_credentials_when_nothing_waits_for_it(change):
    harness, _ = opened(OLD, NEW)
    (message,) = harness.commit(replace(NEW, **change))
    assert message.removed_tasks == ("new-pull",)
    assert message.removed_dependencies == (("registry", "new-pull"),)


def test_a_new_session_has_the_pull_tasks_of_its_node():
    _, message = opened(OLD, NEW, replace(NEW, id="foreign", pull_node="other"))
    assert [task.id for task in message.tasks] == ["old", "new-pull"]


@pytest.mark.parametrize(
    ("state", "can_pull"), [(TaskState.FAILED, True), (TaskState.RUNNING, False)]
)
def test_a_new_session_pulls_only_beside_a_running_task_on_a_node_that_can(state, can_pull):
    _, message = opened(replace(OLD, state=state), NEW, can_pull=can_pull)
    assert [task.id for task in message.tasks] == ["old"]
