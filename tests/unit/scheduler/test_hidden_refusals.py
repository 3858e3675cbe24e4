"""A reason names a filter that rejects the full nodes, and few questions keep that up to date."""

import attrs
import pytest

from pyswarm import TaskState, plan
from pyswarm.scheduler import NodeInfo, Scheduler, pending_task
from pyswarm.testing.placement import node, service

NODES = 12


class FullSwarm:
    """Nodes in three zones that the service `fill` has filled, and a rule for all others."""

    def __init__(self, rule):
        def limit(node, group):
            if group.service_name == "fill":
                return True
            self.questions += 1
            return rule(node, group)

        self.questions, self.reasons = 0, {}
        self.scheduler = Scheduler(filters=[limit])
        for index in range(NODES):
            self.scheduler.upsert_node(node(f"n{index}", cpus=1, labels={"zone": str(index % 3)}))
        self.fill = self.add("fill", replicas=NODES)

    def add(self, name, replicas=1, **options):
        spec = service(name, replicas=replicas, reserve_cpu=1, **options)
        self.scheduler.upsert_service(spec)
        for slot in range(1, replicas + 1):
            self.scheduler.upsert_task(pending_task(spec, slot))
        return self.schedule()

    def start(self, index):
        self.scheduler.upsert_task(attrs.evolve(self.fill[index], state=TaskState.RUNNING))
        self.schedule()

    def schedule(self):
        self.questions = 0
        tasks = [decision.new for decision in self.scheduler.schedule(0)]
        self.reasons |= {task.service_name: task.err for task in tasks}
        return tasks

    def is_named(self, name, nodes=NODES):
        return f"filter limit on {nodes} nodes" in self.reasons[name]


def has_started(tasks):
    return any(task.state is TaskState.RUNNING for task in tasks)


def any_has_started(node, group):
    return has_started(group.cluster.tasks_of("fill"))


def one_has_started_in_the_zone(node, group):
    tasks = group.cluster.tasks_of("fill")
    zone = node.labels["zone"]
    return has_started(t for t in tasks if group.cluster.node(t.node_id).labels["zone"] == zone)


def one_has_started_here(node, group):
    return has_started(node.tasks.values())


def one_has_started_on_the_next_node(node, group):
    return has_started(list(group.cluster.nodes)[(node.index + 1) % NODES].tasks.values())


def one_has_started_on_an_equal_node(node, group):
    return any(has_started(one.tasks.values()) for one in group.cluster.nodes if one == node)


def one_has_started_by_lookup(node, group):
    return node in {one for one in group.cluster.nodes if has_started(one.tasks.values())}


RULES = [
    any_has_started,
    one_has_started_in_the_zone,
    one_has_started_here,
    one_has_started_on_the_next_node,
    one_has_started_on_an_equal_node,
    one_has_started_by_lookup,
]


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("options", [{}, {"replicas": 2}, {"replicas": 2, "gang": True}])
def test_a_reason_names_a_filter_for_as_long_as_it_rejects_every_node(rule, options):
    swarm = FullSwarm(rule)
    swarm.add("late", **options)
    swarm.schedule()  # the groups are formed again once the filter has read tasks
    assert swarm.is_named("late")
    swarm.start(5)
    assert "limit" not in swarm.reasons["late"]
    swarm.scheduler.remove_node(swarm.fill[5].node_id)
    swarm.scheduler.upsert_node(node("small", cpus=0.5, labels={"zone": "0"}))
    swarm.schedule()
    assert swarm.is_named("late")


@pytest.mark.parametrize("rule", RULES[:3])
def test_a_reason_counts_only_the_nodes_that_could_take_the_task(rule):
    swarm = FullSwarm(rule)
    swarm.add("late", constraints=["node.labels.zone!=0"])
    assert swarm.is_named("late", nodes=8)
    swarm.scheduler.upsert_node(node("small", cpus=0.5, labels={"zone": "1"}))
    swarm.schedule()
    assert swarm.is_named("late", nodes=9)


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("options", [{}, {"replicas": 2, "gang": True}])
def test_an_arriving_service_causes_no_questions_about_those_that_wait(rule, options):
    swarm = FullSwarm(rule)
    swarm.add("first", **options)
    swarm.add("second", **options)
    questions = swarm.questions
    for number in range(20):
        swarm.add(f"late{number}", **options)
    assert swarm.questions <= questions
    assert all(swarm.is_named(f"late{number}") for number in range(20))


@pytest.mark.parametrize(
    ("rule", "most"),
    [
        (lambda node, group: len(group.cluster.tasks_of("fill")) < NODES, 2),
        (lambda node, group: node.labels["zone"] and not group.cluster.tasks_of("fill"), 6),
        (lambda node, group: not node.tasks, 2),
        (lambda node, group: group.cluster.tasks_of("fill") and node.name == f"n{NODES - 1}", 1),
    ],
    ids=["cluster", "labels", "own-tasks", "accepts-the-last-node"],
)
def test_a_changed_task_causes_few_questions_for_each_waiting_service(rule, most):
    swarm = FullSwarm(rule)
    for number in range(5):
        swarm.add(f"late{number}")
    swarm.start(0)
    assert 0 < swarm.questions <= 5 * most


@pytest.mark.parametrize("reads_tasks", [False, True])
def test_rescheduling_forgets_that_a_filter_has_rejected_the_full_nodes(reads_tasks):
    is_open = False
    swarm = FullSwarm(lambda node, group: (not reads_tasks or node.tasks) and is_open)
    swarm.add("late")
    assert swarm.is_named("late")
    is_open = True
    swarm.scheduler.reschedule()
    swarm.schedule()
    assert "limit" not in swarm.reasons["late"]


def test_a_filter_that_fails_on_a_proxy_is_still_asked_about_every_node():
    def rule(node, group):
        return group.cluster.tasks_of("fill") and NodeInfo.index.__get__(node) == NODES - 1

    swarm = FullSwarm(rule)
    swarm.add("first")  # until a filter has read the cluster, it always gets proxies
    swarm.add("late")
    assert "limit" not in swarm.reasons["late"]


def test_a_loaded_scheduler_decides_as_the_original_after_a_waiting_service_has_grown():
    def limit(node, group):
        return group.service_name == "fill" or not group.cluster.tasks_of("fill")

    def add(scheduler, name, *slots):
        scheduler.upsert_service(spec := service(name, reserve_cpu=1, replicas=2))
        for slot in slots:
            scheduler.upsert_task(pending_task(spec, slot))
        scheduler.schedule(0)
        scheduler.schedule(0)

    def continued(scheduler):
        add(scheduler, "x", 2)
        scheduler.remove_node(nodes[0].id)
        return scheduler.schedule(1)

    original, nodes = Scheduler(filters=[limit]), [node("a", cpus=1), node("b", cpus=1)]
    for one in nodes:
        original.upsert_node(one)
    add(original, "fill", 1, 2)
    add(original, "x", 1)
    add(original, "y", 1)
    loaded = Scheduler.load(original.dump(), filters=[limit])
    assert continued(loaded) == continued(original) != []


def test_services_do_not_share_the_answers_of_a_filter_that_reads_tasks():
    swarm = FullSwarm(lambda node, group: node.tasks and group.policy.priority < -1)
    for name, priority in (("first", -1), ("second", -1), ("lowest", -2)):
        swarm.add(name, priority=priority)
    assert swarm.is_named("second")
    assert "limit" not in swarm.reasons["lowest"]


def test_a_reason_names_a_filter_that_begins_to_reject_every_node():
    swarm = FullSwarm(lambda node, group: not any_has_started(node, group))
    swarm.add("late")
    swarm.schedule()
    assert "limit" not in swarm.reasons["late"]
    swarm.start(0)
    assert swarm.is_named("late")


@pytest.mark.parametrize("change", ["node", "task"])
def test_a_reason_follows_more_changes_than_the_logs_hold(change):
    swarm = FullSwarm(one_has_started_here)
    swarm.add("late")
    swarm.schedule()
    swarm.scheduler.upsert_task(attrs.evolve(swarm.fill[5], state=TaskState.RUNNING))
    small = node("small", cpus=0.5)
    for time in range(1200):
        if change == "node":
            swarm.scheduler.upsert_node(small)
        else:
            swarm.scheduler.upsert_task(attrs.evolve(swarm.fill[0], status_at=time))
    swarm.schedule()
    assert "limit" not in swarm.reasons["late"]


def test_a_reason_names_a_second_filter_that_accepts_only_nodes_without_room():
    def first(node, group):
        return False

    def second(node, group):
        return node.name == "small"

    nodes = [node("small", cpus=1), node("large", cpus=4)]
    made = plan(nodes, [service("web", reserve_cpu=2)], filters=[first, second])
    assert "filter second on 1 node" in made.pending[0].task.err


def test_a_reason_names_a_filter_that_accepts_only_nodes_which_a_constraint_excludes():
    swarm = FullSwarm(lambda node, group: node.labels["zone"] == "0")
    swarm.add("late", constraints=["node.labels.zone!=0"])
    assert swarm.is_named("late", nodes=8)


@pytest.mark.parametrize("members", [2 * NODES, 2 * NODES + 1])
def test_a_reason_names_a_limit_per_node_only_if_the_whole_gang_exceeds_it(members):
    swarm = FullSwarm(lambda node, group: group.count_on(node) < 2)
    swarm.add("late", replicas=members, gang=True)
    assert swarm.scheduler.is_due  # the filter has only just shown that it reads tasks
    swarm.schedule()
    assert swarm.is_named("late") == (members > 2 * NODES)
