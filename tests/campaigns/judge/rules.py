"""The manual's rules of placement, without any cache.

A *layout* maps the id of each node to the tasks that take room there, really or by assumption.
"""

from collections import Counter

import attrs

from campaigns.judge.twins import LICENCES
from pyswarm.model import TaskState


def is_placed(task):
    return TaskState.ASSIGNED <= task.state <= TaskState.RUNNING


def is_wanted(task):
    return task.desired_state <= TaskState.COMPLETE and task.state <= TaskState.RUNNING


def is_waiting(task):
    return task.state is TaskState.PENDING and is_wanted(task)


def only(layout, stays):
    return {id: list(filter(stays, tasks)) for id, tasks in layout.items()}


class World:
    """What the judge knows of a cluster."""

    def __init__(self, filter, custom_rule):
        self.filter = filter
        self.custom_rule = custom_rule
        self.machines = {}  # by node id
        self.needs = {}  # by the service's name
        self.tasks = {}  # the unfinished ones, by id
        self.homes = {}  # the node of each sticky slot

    def need(self, task):
        need = self.needs[task.service_name]
        cpus = int(task.spec.container.env[0].removeprefix("CPUS="))
        return need if cpus == need.cpus else attrs.evolve(need, cpus=cpus)

    def waiting(self):
        return list(filter(is_waiting, self.tasks.values()))

    def active(self, name=None):
        tasks = (task for task in self.tasks.values() if name in (None, task.service_name))
        return [task for task in tasks if is_placed(task) and is_wanted(task)]

    def layout(self):
        placed = list(filter(is_placed, self.tasks.values()))
        return {id: [task for task in placed if task.node_id == id] for id in self.machines}

    # Filters

    def home(self, task):
        """Return the node to which a task's slot is bound, or ""."""
        need = self.need(task)
        by_data = task.volume_node if need.has_volume and need.mode == "replicated" else ""
        home = self.homes.get((task.service_name, task.slot), by_data)
        return home if home in self.machines else ""

    def refusal(self, task, node_id, layout):
        """Return the first rule that keeps a task off a node, or ""."""
        machine, need, others = self.machines[node_id], self.need(task), layout[node_id]
        theirs = list(map(self.need, others))
        if machine.state != "active":
            return "ready"
        if need.cpus + sum(other.cpus for other in theirs) > machine.cpus:
            return "CPUs"
        if (
            need.gigabytes
            and need.gigabytes + sum(other.gigabytes for other in theirs) > machine.gigabytes
        ):
            return "memory"
        if need.gpus and not self.gpus_suffice(machine, [*others, task]):
            return "GPUs"
        if need.zone not in ("", machine.zone) or not self._neighbours_agree(task, others):
            return "constraints"
        if self.home(task) not in ("", node_id):
            return "sticky slot"
        if need.port and any(other.port == need.port for other in theirs):
            return "ports"
        if machine.is_tainted and not need.tolerates:
            return "taints"
        siblings = [t for t in others if t.service_name == task.service_name and is_wanted(t)]
        if 0 < need.per_node <= len(siblings):
            return "max replicas"
        if 0 < need.per_zone <= len(self._other_slots(task, machine.zone, layout)):
            return "max replicas per label"
        if self.needs_licence(task) and len(self._licensed(layout) - {task.id}) >= LICENCES:
            return "licences"
        return "custom" if self.custom_rule and not self.custom_rule(machine, need, others) else ""

    def needs_licence(self, task):
        return self.filter == "licences" and self.need(task).team == "y"

    def _licensed(self, layout):
        return {
            task.id
            for id, tasks in layout.items()
            for task in tasks
            if self.needs_licence(task) and (is_wanted(task) or self.machines[id].state != "down")
        }

    def exceeds_limit(self, task, node_id, layout):
        """Return whether a limit across nodes keeps a task off a node."""
        others = self._other_slots(task, self.machines[node_id].zone, layout)
        lacks_licence = self.needs_licence(task) and len(self._licensed(layout)) >= LICENCES
        return lacks_licence or 0 < self.need(task).per_zone <= len(others)

    def gpus_suffice(self, machine, tasks):
        by_name = Counter()
        for task in filter(is_placed, tasks):
            for held in task.assigned_generic:
                for name in held.names or held.numbered:
                    by_name[name] += min(self.need(task).gpus, 1)
        loads = [*by_name.values(), *[0] * (machine.gpus - len(by_name))]
        for gpus in (self.need(task).gpus for task in tasks if not is_placed(task)):
            for part in [gpus] if 0 < gpus < 1 else [1] * gpus:
                if not (with_room := [load for load in loads if load + part <= 1]):
                    return False
                loads[loads.index(max(with_room))] += part
        return len(loads) <= machine.gpus and max(loads, default=0) <= 1

    def _neighbours_agree(self, task, others):
        need = self.need(task)
        active = [other.service_name for other in others if is_placed(other) and is_wanted(other)]
        return need.beside in ("", *active) and not any(
            other.service_name == need.avoids or self.need(other).avoids == task.service_name
            for other in others
        )

    def _other_slots(self, task, zone, layout):
        return {
            other.slot
            for id, machine in self.machines.items()
            if machine.zone == zone
            for other in layout[id]
            if other.service_name == task.service_name and other.slot != task.slot
            if is_wanted(other) or machine.state != "down"
        }

    def all_fit(self, tasks, layout):
        """Try every arrangement of some tasks."""
        if not tasks:
            return True
        task, *rest = tasks
        return any(
            self.all_fit(rest, layout | {id: [*layout[id], task]})
            for id in layout
            if task.node_id in ("", id) and not self.refusal(task, id, layout)
        )

    # The queue

    def turn(self, task):
        need = self.need(task)
        age = task.created_at if task.kept_room else task.queued_at or task.created_at
        return -need.priority, not need.is_global, age

    def units(self):
        """Return what waits, in order: each gang, and single tasks. Long queues are sampled."""
        by_service = {}
        for task in sorted(self.waiting(), key=lambda task: (self.turn(task), task.slot)):
            by_service.setdefault(task.service_name, []).append(task)
        units = []
        for name, tasks in by_service.items():
            sample = tasks[:4] + tasks[4:][-1:]
            units += [tasks] if self.needs[name].is_gang else [[task] for task in sample]
        return units if len(units) < 24 else units[:12] + units[12:-12:8] + units[-12:]

    def with_reserved(self, unit, layout, counts=lambda owner: True):
        """Add the room that is kept, or reserved for tasks that are not behind this unit."""
        layout, waiting = only(layout, None), self.waiting()
        for owner in (t for t in waiting if (t.reserved_on or t.kept_room) and t not in unit):
            first = min(self.turn(t) for t in waiting if t.service_id == owner.service_id)
            need, kept = self.need(owner), owner.kept_room
            if owner.reserved_on in layout and first <= max(map(self.turn, unit)) and counts(owner):
                # Which GPU it has reserved is not public, so it may block all of them.
                blocks_node = need.gpus and self.need(unit[0]).gpus
                layout[owner.reserved_on] += [owner] * (8 if blocks_node else 1)
            if kept and kept.node_id in layout:
                cpus = kept.reservations.nano_cpus // 10**9
                layout[kept.node_id] += [owner] * -(-cpus // need.cpus)
        return layout

    def awaits_service(self, owner):
        """Return whether a reservation needs the resources of a service that it cannot preempt."""
        refusal = self.refusal(owner, owner.reserved_on, self._lasting_layout(owner))
        return refusal in ("CPUs", "memory", "GPUs", "ports")

    def awaits_licence_of_service(self, owner):
        """Return whether the reservations of a service need a licence that another service holds
        and that they cannot preempt."""
        own = (task for task in self.tasks.values() if task.service_id == owner.service_id)
        wanted = sum(bool(is_placed(task) or task.reserved_on) for task in filter(is_wanted, own))
        held = len(self._licensed(self._lasting_layout(owner)))
        return self.needs_licence(owner) and held > 0 and held + wanted > LICENCES

    def _lasting_layout(self, owner):
        """Return the tasks of the other services that a waiting task cannot preempt."""
        need = self.need(owner)

        def stays(task):
            is_other = task.service_name != owner.service_name and is_wanted(task)
            return (
                is_other
                and not self.need(task).is_job
                and self.need(task).priority >= need.priority
            )

        return only(self.layout(), stays)

    def inherits_everything(self, owner):
        """Return whether a node's only reservation waits for a GPU, and every task with a GPU there
        is a job that frees all else that it needs."""
        node_id, need = owner.reserved_on, self.need(owner)
        tasks = self.layout()[node_id]
        if not need.gpus or self.gpus_suffice(self.machines[node_id], [*tasks, owner]):
            return False
        is_alone = [task for task in self.waiting() if task.reserved_on == node_id] == [owner]
        return is_alone and all(
            donor.is_job and donor.cpus >= need.cpus and donor.gigabytes >= need.gigabytes
            for donor in map(self.need, tasks)
            if donor.gpus
        )

    # Preemption

    def may_preempt(self, need, victim):
        theirs = self.need(victim)
        is_required = victim.service_name == need.beside
        return theirs.priority < need.priority and not theirs.is_global and not is_required

    def spare_budget(self, name):
        """Return how many more replicas of a service may be unavailable."""
        need, running = (
            self.needs[name],
            (t for t in self.active(name) if t.state is TaskState.RUNNING),
        )
        return need.budget - need.replicas + len({task.slot for task in running})

    def fits_by_preemption(self, unit, layout):
        """Return whether a unit would fit without lower priorities, within their budgets."""
        need, stopped = self.need(unit[0]), Counter()

        def stays(task):
            if not is_placed(task) or not self.may_preempt(need, task):
                return True
            name, theirs = task.service_name, self.need(task)
            stopped[name] += theirs.replicas if theirs.is_gang else 1
            return theirs.budget and stopped[name] > self.spare_budget(name)

        return self.fits_without_victims(unit, layout, stays)

    def fits_without_victims(self, unit, layout, stays):
        if not self.needs_licence(unit[0]):
            return self.all_fit(unit, only(layout, stays))
        # A task takes a licence only from a task on the node that it would use.
        emptied = only(layout, stays)
        unit = [getattr(task, "value", task) for task in unit]  # a swarm has handles
        return any(
            self.all_fit([attrs.evolve(task, node_id=id) for task in unit], layout | {id: tasks})
            for id, tasks in emptied.items()
            if unit[0].node_id in ("", id)
        )
