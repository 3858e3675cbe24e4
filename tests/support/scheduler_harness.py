"""Drives a scheduler alone, so that a test decides when each task appears, stops and ends.

After every change, the scheduler decides until it is at rest. A scheduler that is rebuilt from the
current objects must reach the same result, and no placement may over-commit its node.
"""

from collections import Counter
from contextlib import contextmanager

from pyswarm.model import Service, TaskState, replace
from pyswarm.model.resources import UNIT
from pyswarm.model.states import TaskOrigin
from pyswarm.scheduler import Scheduler, explain
from pyswarm.scheduler.plan import planned_task
from pyswarm.scheduler.tracking.reservations import room_of
from pyswarm.testing import placement

CALLS_MAX = 200


def is_on_node(task):
    return TaskState.ASSIGNED <= task.state <= TaskState.RUNNING


def is_live(task):
    return task.state <= TaskState.RUNNING and task.desired_state <= TaskState.COMPLETE


def outcomes(tasks):
    return {
        id: (t.node_id, t.state, t.desired_state, t.reserved_on, t.kept_room, t.err)
        for id, t in tasks.items()
    }


class SchedulerHarness:
    """``nodes`` gives each node its CPUs, or its keys in a plan file. The ID of a task is
    ``SERVICE.SLOT``, with a further ``+`` for each successor."""

    def __init__(self, strategy="spread", filters=(), limit=1000, **nodes):
        self.options, self.limit = {"strategy": strategy, "filters": filters}, limit
        self.scheduler = Scheduler(may_defer=True, **self.options)
        self.nodes, self.services, self.tasks = {}, {}, {}
        self.now, self.evicted, self._is_batch, self._slots = 1000.0, [], False, Counter()
        with self.batch():
            for name, keys in nodes.items():
                self.node(name, **(keys if isinstance(keys, dict) else {"cpus": keys}))

    @contextmanager
    def batch(self):
        """Make several changes before the scheduler decides."""
        was_batch, self._is_batch = self._is_batch, True
        yield
        self._is_batch = was_batch
        if not was_batch:
            self.decide()

    def node(self, name, **keys):
        with self.batch():
            self.nodes[name] = placement.node(name, **keys)
            self.scheduler.upsert_node(self.nodes[name])

    def remove_node(self, name):
        with self.batch():
            self.scheduler.remove_node(self.nodes.pop(name).id)

    def service(self, name, cpus=0, replicas=1, slot_nodes=(), **keys):
        """Create or update a service, without changing any task."""
        spec = placement.service(name, reserve_cpu=cpus, replicas=replicas, **keys)
        version = self.services[name].spec_version + 1 if name in self.services else 1
        with self.batch():
            self.services[name] = Service(name, spec, spec_version=version, slot_nodes=slot_nodes)
            self.scheduler.upsert_service(self.services[name])

    def add(self, name, cpus=0, replicas=1, *, on="", **keys):
        """Create a service and its tasks. They run on the nodes ``on``, or else need a node."""
        self.now += 1
        with self.batch():
            self.service(name, cpus, len(on) or replicas, **keys)
            for node in on or [""] * replicas:
                self.task(name, **({"node_id": node, "state": TaskState.RUNNING} if node else {}))

    def job(self, *arguments, **keys):
        self.add(*arguments, mode="replicated-job", **keys)

    def task(self, name, **fields):
        """Give a service another task."""
        self._slots[name] += 1
        task = planned_task(self.services[name], self._slots[name], "", self.now)
        iteration = 0 if task.desired_state is TaskState.COMPLETE else None
        self.write(replace(task, id=f"{name}.{task.slot}", job_iteration=iteration), **fields)

    def write(self, task, **fields):
        task = replace(self.tasks[task] if isinstance(task, str) else task, **fields)
        with self.batch():
            self.tasks[task.id] = task
            self.scheduler.upsert_task(task)

    def stop(self, id):
        self.write(id, desired_state=TaskState.SHUTDOWN)

    def end(self, *ids):
        with self.batch():
            for id in ids:
                self.write(id, state=TaskState.SHUTDOWN, desired_state=TaskState.SHUTDOWN)

    def remove(self, id):
        with self.batch():
            self.scheduler.remove_task(self.tasks.pop(id).id)

    def succeed(self, id, **fields):
        """Give a task a successor with its service's current spec."""
        old = self.tasks[id]
        new = planned_task(
            self.services[old.service_id], old.slot, "" if old.slot else old.node_id, self.now
        )
        queued_at = old.queued_at or old.created_at
        self.write(new, id=f"{id}+", queued_at=queued_at, job_iteration=old.job_iteration, **fields)

    def update(self, id, *, stops=True):
        """Replace a task as a stop-first update does. A gang's member is not stopped at once."""
        with self.batch():
            room = room_of(self.tasks[id])
            self.succeed(id, origin=TaskOrigin.UPDATED, replaces=id, kept_room=room)
            if stops:
                self.stop(id)

    def where(self, name):
        """Describe each live task of a service: ``a`` is on that node, ``(a)`` has reserved it,
        ``[a]`` keeps room there, and ``-`` only waits."""

        def describe(task):
            if is_on_node(task):
                return task.node_id
            if task.reserved_on:
                return f"({task.reserved_on})"
            return f"[{task.kept_room.node_id}]" if task.kept_room else "-"

        tasks = (task for task in self.tasks.values() if task.service_id == name and is_live(task))
        return "".join(map(describe, sorted(tasks, key=lambda task: task.slot)))

    def explain(self, id):
        return explain(self.scheduler, self.tasks[id])

    def rebuilt(self, **options):
        scheduler = Scheduler(may_defer=True, **self.options | options)
        for node in self.nodes.values():
            scheduler.upsert_node(node)
        for service in self.services.values():
            scheduler.upsert_service(service)
        for task in self.tasks.values():
            scheduler.upsert_task(task)
        return scheduler

    def expected(self):
        """Return the tasks as they should be after the next decisions."""
        return self.settle(self.rebuilt())

    def decide(self):
        before, expected = self.tasks, self.expected()
        self.tasks = self.settle(self.scheduler)
        assert outcomes(self.tasks) == outcomes(expected)
        for id, task in self.tasks.items():
            if task.desired_state is not before[id].desired_state:
                self.evicted.append(id)
            if is_on_node(task) and not is_on_node(before[id]):
                self._check_capacity(task)
        self.now += 1

    def settle(self, scheduler):
        tasks = dict(self.tasks)
        for _ in range(CALLS_MAX):
            decisions = scheduler.schedule(self.now, self.limit)
            for old, new in decisions:
                assert old == tasks[new.id] != new
                tasks[new.id] = new
            for id in {new.id: None for _, new in decisions}:
                scheduler.upsert_task(tasks[id])
            if not decisions and not scheduler.is_due:
                return tasks
        raise AssertionError("the scheduler does not come to rest")

    def _check_capacity(self, placed):
        offer = self.nodes[placed.node_id].description.resources
        tasks = [t for t in self.tasks.values() if t.node_id == placed.node_id and is_on_node(t)]
        used = sum(map(_held_by, tasks), Counter())
        capacity = {"cpus": offer.nano_cpus, "memory": offer.memory_bytes}
        capacity |= {one.kind: UNIT * (one.count or len(one.names)) for one in offer.generic}
        for resource in _held_by(placed):
            assert used[resource] <= capacity.get(resource, UNIT), (placed.id, resource)


def _held_by(task):
    """A host port and a single device each count as one unit."""
    reserved = task.spec.resources.reservations
    held = Counter(cpus=reserved.nano_cpus, memory=reserved.memory_bytes)
    for port in task.endpoint.ports if task.endpoint else ():
        held[port.published_port] += UNIT
    for resource in task.assigned_generic:
        held[resource.kind] += resource.amount
        for name in resource.names or resource.numbered:
            held[resource.kind, name] += resource.thousandths or UNIT
    return +held
