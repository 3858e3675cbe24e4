"""Plays a history on a scheduler alone, through the members that the manual lists."""

import attrs

from campaigns.judge.player import Player
from campaigns.judge.rules import is_placed, is_waiting, is_wanted
from pyswarm import service_spec
from pyswarm.model import Service, TaskState
from pyswarm.scheduler import Scheduler, explain, pending_task
from support.replicated_scheduler import ReplicatedScheduler

ROUNDS_MAX = 300


class Standalone(Player):
    """A small orchestrator. It has no global services and no rolling updates."""

    loop_factory = None

    def __init__(self, history):
        super().__init__(history)
        self.scheduler = ReplicatedScheduler(load_every=101, may_defer=True, **history.plugins)
        self.now, self.created, self.nodes, self.services = 1.0, 0, {}, {}

    def _write(self, task, **changes):
        self.judge.note(task := attrs.evolve(task, **changes))
        if task.state > TaskState.RUNNING:
            self.scheduler.remove_task(task.id)
        else:
            self.scheduler.upsert_task(task)

    def _add(self, name, slot, queued_at=0.0):
        self.created += 1
        task = pending_task(self.services[name].spec, slot, id=f"t{self.created:05}", now=self.now)
        self._write(task, queued_at=queued_at)

    def _replace(self, task):
        self._add(task.service_name, task.slot, task.queued_at or task.created_at)

    def _stop(self, task):
        self._write(task, **{"desired_state" if is_placed(task) else "state": TaskState.SHUTDOWN})

    def _tasks_of(self, name):
        return [task for task in self.world.tasks.values() if task.service_name == name]

    def _declare(self, name):
        need = self.world.needs[name]
        homes = tuple(self.world.homes.get((name, slot + 1), "") for slot in range(need.replicas))
        self.services[name] = Service(
            name, service_spec(name, **need.keywords(self.history.filter)), slot_nodes=homes
        )
        self.scheduler.upsert_service(self.services[name])

    def _decide(self):
        self.now += 0.1
        decisions = self.scheduler.schedule(self.now)
        for decision in decisions:
            self.judge.note(decision.new)
            self.judge.check_placements()
        self.judge.check_preemptions()
        for decision in decisions:
            task = self.world.tasks[decision.new.id]
            if decision.evicted:
                self._replace(task)
            elif decision.placed:
                self._write(task, state=TaskState.RUNNING)
                if self.world.need(task).is_sticky:
                    self._declare(task.service_name)
        return decisions

    async def settle(self, quiet_s=0):
        for _ in range(ROUNDS_MAX):
            if self._decide() or self.scheduler.due_at == self.now:
                continue
            if stopping := [task for task in self.world.tasks.values() if not is_wanted(task)]:
                self._write(stopping[self.created % len(stopping)], state=TaskState.SHUTDOWN)
            elif self.backs_off():
                self.now = self.scheduler.due_at
            else:
                return
        self.judge.report("restless", f"{ROUNDS_MAX} rounds")

    async def advance(self, seconds):
        self.now += seconds

    async def create(self, name, need, copies=1):
        need = attrs.evolve(need, mode="replicated") if need.is_global else need
        await super().create(name, need, copies)
        self._decide()

    async def create_service(self, name):
        self._declare(name)
        self.now += 0.01
        for slot in range(self.world.needs[name].replicas):
            self._add(name, slot + 1)

    async def update_service(self, name, before):
        """Only the waiting tasks get the new size."""
        need = self.world.needs[name]
        self._declare(name)
        for task in self._tasks_of(name):
            if task.slot > need.replicas:
                self._stop(task)
            elif need.cpus != before.cpus and is_waiting(task):
                self._stop(task)
                self._replace(task)
        for slot in range(before.replicas, need.replicas):
            self._add(name, slot + 1)

    async def remove_service(self, name):
        for task in self._tasks_of(name):
            self._stop(task)

    async def end(self, tasks, fails):
        for task in tasks:
            self._write(task, state=TaskState.COMPLETE)
            if fails:
                self._replace(task)

    async def join(self, machine):
        self.world.machines[machine.name], self.nodes[machine.name] = machine, machine.as_node()
        self.scheduler.upsert_node(self.nodes[machine.name])

    async def change_node(self, name, changes):
        if name not in self.nodes:
            return
        await self.join(machine := attrs.evolve(self.world.machines[name], **changes))
        if machine.state in ("drain", "down", "gone"):
            await self.end(list(filter(is_wanted, self.world.layout()[name])), fails=True)
        if machine.state == "gone":
            del self.world.machines[name], self.nodes[name]
            self.scheduler.remove_node(name)

    async def explain(self, task):
        return explain(self.scheduler.original, task)

    async def elect(self):
        self.scheduler.load()

    async def moved_by_new_scheduler(self):
        scheduler = Scheduler(may_defer=True, **self.history.plugins)
        for node in self.nodes.values():
            scheduler.upsert_node(node)
        for service in self.services.values():
            scheduler.upsert_service(service)
        for task in self.world.tasks.values():
            scheduler.upsert_task(task)
        return [one.new for one in scheduler.schedule(self.now) if one.placed or one.evicted]
