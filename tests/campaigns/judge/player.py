"""The steps of a history, as far as they are the same with and without a swarm."""

import attrs

from campaigns.judge.findings import Judge, show
from campaigns.judge.histories import FILTERS, Need
from campaigns.judge.rules import World, only

HOLD_MAX_S = 600
STREAM = "stream"


class Player:
    """A subclass applies the steps, and reports every version of a task to the judge."""

    def __init__(self, history):
        self.history = history
        self.world = World(history.filter, FILTERS[history.filter].rule if history.filter else None)
        self.judge, self.existing = Judge(self.world), set()

    async def play(self):
        for machine in self.history.machines:
            await self.join(machine)
        for method, *arguments in self.history.steps:
            if "restless" not in self.judge.found:
                self.judge.changes += method != "rest"
                await getattr(self, method)(*arguments)

    def backs_off(self):
        return any("repeated preemptions" in task.err for task in self.world.waiting())

    async def create(self, name, need, copies=1):
        for each in [*(f"{name}-{number:02}" for number in range(1, copies)), name]:
            self.world.needs[each] = need
            self.existing.add(each)
            await self.create_service(each)
        self.judge.changes += copies - 1

    async def change(self, name, changes):
        if name in self.existing:
            before = self.world.needs[name]
            self.world.needs[name] = attrs.evolve(before, **changes)
            if "cpus" in changes:
                self.judge.resized.add(name)
            await self.update_service(name, before)

    async def remove(self, name):
        if name in self.existing:
            self.existing.remove(name)
            await self.remove_service(name)

    async def fail(self, number):
        if tasks := sorted(self.world.active(), key=show):
            await self.end([tasks[number % len(tasks)]], fails=True)

    async def end_jobs(self, number, count):
        jobs = sorted(self._running_jobs(), key=show)
        await self._complete([jobs[(number + i) % len(jobs)] for i in range(min(count, len(jobs)))])

    def _running_jobs(self):
        return [task for task in self.world.active() if self.world.need(task).is_job]

    async def _complete(self, chosen):
        gangs = {task.service_name for task in chosen if self.world.need(task).is_gang}
        tasks = [
            task for task in self.world.active() if task in chosen or task.service_name in gangs
        ]
        self.judge.changes += len(tasks) > 1
        await self.end(tasks, fails=False)

    async def rest(self):
        await self.settle()
        self.judge.check_rest()
        units = self.world.units()
        for task, *_ in units[:1] + units[1:][-1:]:
            self.judge.check_explanation(task, await self.explain(task))
        for task in await self.moved_by_new_scheduler() if units else ():
            self.judge.report("rebuilt", f"a new scheduler moves {show(task)}")

    async def wait(self):
        if self.judge.has_seen_hold:
            await self.advance(HOLD_MAX_S)
            await self.settle()
            self.judge.check_rest(is_late=True)

    async def stream(self):
        """Keep small jobs coming, and end the oldest job again and again."""
        await self.settle()
        if (first := self._first_that_awaits_jobs()) is None:
            return
        await self.create(STREAM, Need(mode="replicated-job", replicas=120, tolerates=True))
        order, overtakers = {}, 0
        for _ in range(150):
            await self.settle(quiet_s=0.3)
            jobs, current = self._running_jobs(), self._first_that_awaits_jobs()
            if not jobs or current is None or current.id != first.id:
                return
            oldest = min(jobs, key=lambda task: order.setdefault(task.id, len(order)))
            overtakers += oldest.service_name == STREAM
            if overtakers > 2 * len(jobs) + 4:
                self.judge.report("starved", f"{show(first)} waits after {overtakers} later jobs")
                return
            await self._complete([oldest])

    def _first_that_awaits_jobs(self):
        world = self.world
        layout = only(world.layout(), lambda task: not world.need(task).is_job)
        for unit in world.units():
            is_ahead = world.need(unit[0]).priority >= 0 and unit[0].service_name != STREAM
            if is_ahead and world.all_fit(unit, world.with_reserved(unit, layout)):
                return unit[0]
        return None
