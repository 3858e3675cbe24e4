"""Compares what a scheduler has done with the rules."""

from collections import Counter
from functools import partial

import attrs

from campaigns.judge.rules import is_placed, is_wanted, only
from pyswarm.model import TaskOrigin, TaskState

FINDINGS = {
    "rule": "A task was placed against a filter, or a node or a GPU is overcommitted.",
    "fits": "At rest, a task or gang waits although it fits beside all room reserved ahead of it.",
    "no-preempt": "At rest, it waits although it would fit without tasks of lower priority.",
    "deadlock": "Waiting for a service to end holds back one that has run, or lasts too long.",
    "idle": "A reservation blocks CPUs or memory that it will inherit with a GPU.",
    "hoards": "The waiting tasks have reserved more room than a limit lets them use together.",
    "partial": "At rest, a gang runs incomplete.",
    "order": "A new job started before an equal, older one.",
    "victim": "A task was preempted for one that did not start, or that is not above it.",
    "victim-returns": "A victim is back on its node, so its room was not needed.",
    "victim-diverted": "A victim's room went to an earlier task in a way that the manual lists.",
    "budget": "Preemption exceeded a budget for a new task that had waited, or had another choice.",
    "starved": "A task that needs only jobs to end was overtaken for many generations of jobs.",
    "rebuilt": "At rest, an election or a new scheduler starts or stops a task.",
    "explain": "An explanation accepts or rejects the wrong nodes.",
    "reason": "The reason in an explanation contradicts its own list of nodes.",
    "restless": "The scheduler does not come to rest.",
}
STATED_LIMITS = {"victim-returns", "victim-diverted"}
CURRENT_REASONS = 64  # the manual says that the reasons in a longer queue may be old
PREEMPTED = "preempted by "
GANG_STOPPED = "the rest of its gang has no room"


def show(task):
    return f"{task.service_name}.{task.slot}"


class Judge:
    def __init__(self, world):
        self.world, self.found, self.counts = world, {}, Counter()
        self.resized = set()  # the services whose tasks may differ in size
        self.slot_nodes = {}  # of each service in a swarm
        self.changes = 0  # since the last rest, like the victims
        self.victims = []
        self._diverted = []  # the tasks that were placed on another node than they had reserved
        self.has_seen_hold = False  # whether a task waited for a reservation that must lapse
        self._have_run, self._placed, self._preempted = set(), [], []
        self._active_before, self._waiting_before = [], []
        self._stopped_with_gang = []

    def report(self, kind, text):
        self.found.setdefault(kind, f"{text}. {FINDINGS[kind]}\n{self.picture()}")

    def picture(self):
        names = {id: machine.name for id, machine in self.world.machines.items()}
        return "\n".join(
            f"  {show(t)} {t.state}/{t.desired_state} on {names.get(t.node_id)}, "
            f"reserves {names.get(t.reserved_on)}, "
            f"keeps {names.get(t.kept_room and t.kept_room.node_id)} {t.err}"
            for t in list(self.world.tasks.values())[:24]
        )

    def note(self, new):
        """Take a new version of a task."""
        old = self.world.tasks.get(new.id)
        self.world.tasks[new.id] = new
        if new.state > TaskState.RUNNING:
            del self.world.tasks[new.id]
        if is_placed(new) and not (old and is_placed(old)):
            self._placed.append((new, len(self._preempted)))
            if old and old.reserved_on not in ("", new.node_id):
                self._diverted.append(new)
        if old and is_wanted(old) and not is_wanted(new):
            if new.err.startswith(PREEMPTED):
                self._preempted.append(new)
            elif new.err == GANG_STOPPED:
                self._stopped_with_gang.append(new)

    # After decisions

    def check_placements(self, *, is_in_order=True):
        """The events of a swarm's commit are not in the order of its decisions."""
        world, placed, self._placed = self.world, self._placed, []
        stopped, self._stopped_with_gang = self._stopped_with_gang, []
        for task, preempted_before in placed:
            if not is_wanted(task):
                self._note_home(task)
                continue
            self.counts["placements"] += 1
            need, layout = world.need(task), world.layout()
            others = (other for other in layout[task.node_id] if other.id != task.id)
            # A task that one call places and preempts is written once, where it was placed.
            first = preempted_before if is_in_order else 0
            later = [*self._preempted[first:], *stopped, *(one for one, _ in placed)]
            layout[task.node_id] = [self._as_found_by(task, other, later) for other in others]
            if rule := world.refusal(task, task.node_id, layout):
                self.report("rule", f"{show(task)} was placed against {rule}")
            if need.is_sticky:
                world.homes[task.service_name, task.slot] = task.node_id
            if not need.is_job:
                self._have_run.add(task.service_name)
            elif not (task.queued_at or need.per_node or need.per_zone):
                self._check_order(task)

    def _note_home(self, task):
        """A sticky slot is bound by a task that one commit places and preempts, unless one call of
        the scheduler did both. Only the service shows which of the two has happened."""
        if (task.slot, task.node_id) in enumerate(self.slot_nodes.get(task.service_name, ()), 1):
            if self.world.home(task) not in ("", task.node_id):
                self.report("rule", f"{show(task)} was placed against sticky slot")
            self.world.homes[task.service_name, task.slot] = task.node_id

    def _as_found_by(self, task, other, stopped_later):
        """A required neighbour is spared only until the task has its node, so the same commit may
        preempt it afterwards, or stop its gang."""
        if other in stopped_later and other.service_name == self.world.need(task).beside:
            return attrs.evolve(other, desired_state=TaskState.RUNNING)
        return other

    def _check_order(self, task):
        for other in self.world.waiting():
            is_older = other.created_at < task.created_at and not other.queued_at
            if is_older and self.world.need(other) == self.world.need(task):
                self.report("order", f"{show(task)} started before {show(other)}")

    def check_preemptions(self):
        victims, self._preempted = self._preempted, []
        self.counts["preemptions"] += len(victims)
        self.victims += victims
        for victim in victims if self.changes == 1 else ():
            is_protected = self.world.need(victim).budget and victim.state is TaskState.RUNNING
            is_only_cause = all(other.err == victim.err for other in self.victims)
            if is_protected and is_only_cause and self.world.spare_budget(victim.service_name) < 0:
                self._check_exceeded_budget(victim)

    def _check_exceeded_budget(self, victim):
        self.counts["exceeded budgets"] += 1
        world, name = self.world, victim.err.removeprefix(PREEMPTED)
        winners = [task for task in world.waiting() if task.service_name == name]

        def stays(task):
            return world.need(task).budget or not world.may_preempt(world.needs[name], task)

        restarts = (task for task in winners if task.origin is TaskOrigin.RESTARTED)
        is_lost = any(not task.crash_counts_until for task in restarts)
        if winners and not is_lost and all(task.id in self._waiting_before for task in winners):
            self.report("budget", f"{show(victim)} was stopped for {name}, which had waited")
        elif winners and world.fits_without_victims(
            winners,
            world.with_reserved(winners, world.layout()),
            lambda task: not is_placed(task) or stays(task),
        ):
            self.report("budget", f"{show(victim)} was stopped for {name}, which had a choice")

    # At rest

    def check_rest(self, *, is_late=False):
        """``is_late`` says that nothing has changed for ten minutes."""
        self.counts["states at rest"] += 1
        self.has_seen_hold = False
        for unit in self.world.units():
            self._check_waiting(unit, is_late)
            self._check_gang(unit)
        self._check_reserved()
        for victim in self.victims if self.changes == 1 else ():
            self._check_victim(victim)
        self.victims, self._diverted, self.changes = [], [], 0
        self._active_before = self.world.active()
        self._waiting_before = [task.id for task in self.world.waiting()]

    def _check_reserved(self):
        world = self.world
        layout = {id: [] for id in world.machines}
        for task in (task for task in world.waiting() if task.reserved_on in layout):
            beside = only(layout, partial(self._are_reserved_together, task))
            if world.exceeds_limit(task, task.reserved_on, beside):
                self.report("hoards", f"{show(task)} has a reservation")
            layout[task.reserved_on].append(task)

    def _are_reserved_together(self, first, second):
        """A reservation that waits for a service to end holds back no service that has run, so
        both may reserve the same licence."""
        return first.service_id == second.service_id or not any(
            task.service_name in self._have_run and self.world.awaits_licence_of_service(owner)
            for task, owner in ((first, second), (second, first))
        )

    def _check_waiting(self, unit, is_late):
        world, text = self.world, f"{show(unit[0])} waits"
        layout = world.with_reserved(unit, actual := world.layout())
        if world.all_fit(unit, layout):
            self.report("fits", text)
        elif world.fits_by_preemption(unit, layout):
            self.report("no-preempt", text)
        elif not world.all_fit(unit, actual):
            return
        elif self._waits_only_for_services(unit, actual):
            self.has_seen_hold = True
            self.counts["holds"] += 1
            if is_late or unit[0].service_name in self._have_run:
                self.report("deadlock", text)
        elif self._waits_only_for_heirs(unit, actual):
            self.report("idle", text)

    def _waits_only_for_services(self, unit, actual):
        world = self.world
        has_jobs = any(world.need(task).is_job for task in world.active())

        def counts(owner):
            is_sibling = owner.service_id == unit[0].service_id
            return is_sibling or (has_jobs and not world.awaits_service(owner))

        return world.all_fit(unit, world.with_reserved(unit, actual, counts))

    def _waits_only_for_heirs(self, unit, actual):
        world, need = self.world, self.world.need(unit[0])

        def counts(owner):
            return world.need(owner).avoids or not world.inherits_everything(owner)

        has_other_rules = need.gpus or need.port or need.avoids or world.filter
        return not has_other_rules and world.all_fit(
            unit, world.with_reserved(unit, actual, counts)
        )

    def _check_gang(self, unit):
        need, name = self.world.need(unit[0]), unit[0].service_name
        if need.is_gang and name not in self.resized:
            running = {task.slot for task in self.world.active(name)}
            if running and len({task.slot for task in unit} - running) > need.budget:
                self.report("partial", f"{name} runs {len(running)} tasks, and {len(unit)} wait")

    def _check_victim(self, victim):
        world, winner = self.world, victim.err.removeprefix(PREEMPTED)
        need, name = world.need(victim), victim.service_name
        if world.needs[winner].priority <= need.priority:
            self.report("victim", f"{show(victim)} is not below {winner}")
        elif not world.active(winner):
            later = self.victims[self.victims.index(victim) + 1 :]
            if any(one.service_name == winner and one.node_id == victim.node_id for one in later):
                return  # the winner got the room, and was then preempted itself
            together = (one for one in self.victims if one.err == victim.err)
            has_lost_licence = any(self._lost_licence(one, winner) for one in together)
            is_diverted = has_lost_licence or self._is_diverted(victim, winner)
            kind = "victim-diverted" if is_diverted else "victim"
            self.report(kind, f"{show(victim)} was stopped for {winner}, which does not run")
        elif winner not in self.resized and not need.gpus:  # it may have changed GPUs
            before = Counter(t.node_id for t in self._active_before if t.service_name == name)
            if before and before <= Counter(task.node_id for task in world.active(name)):
                self.report("victim-returns", f"{show(victim)} was stopped for {winner}")

    def _is_diverted(self, victim, winner):
        """Return whether a higher priority has left its reservation for the victim's room, or a
        custom filter counts the reservation of an earlier task that waits there for a job."""
        world, node_id = self.world, victim.node_id
        priority = world.needs[winner].priority
        if any(t.node_id == node_id and world.need(t).priority > priority for t in self._diverted):
            return True
        has_job = any(t.node_id == node_id and world.need(t).is_job for t in world.active())
        rivals = (
            t for t in world.waiting() if t.reserved_on == node_id and t.service_name != winner
        )
        has_rival = any(world.need(task).priority >= priority for task in rivals)
        return bool(world.filter) and has_job and has_rival

    def _lost_licence(self, victim, winner):
        """Return whether the victim's licence went to an earlier task that could not preempt it,
        because that task needs the victim's service as a neighbour, or runs on another node."""
        world = self.world
        return world.needs_licence(victim) and any(
            task.id in self._waiting_before
            and world.needs_licence(task)
            and world.need(task).priority >= world.needs[winner].priority
            and (world.need(task).beside == victim.service_name or task.node_id != victim.node_id)
            for task in world.active()
        )

    def check_explanation(self, task, explanation):
        self.counts["explanations"] += 1
        world, need, layout = self.world, self.world.need(task), self.world.layout()
        rejected = {one.node for nodes in explanation.rejections.values() for one in nodes}
        set_aside = {other.reserved_on for other in world.tasks.values()}
        set_aside |= {other.kept_room.node_id for other in world.tasks.values() if other.kept_room}
        only = task.node_id or world.home(task)
        for id in (id for id in layout if only in ("", id)):
            name, rule = world.machines[id].name, world.refusal(task, id, layout)
            may_be_rejected = rule or id in set_aside or need.per_zone or world.needs_licence(task)
            if not may_be_rejected if name in rejected else rule:
                self.report("explain", f"{show(task)} on {name}: expected {rule!r}\n{explanation}")
        if explanation.ranking and not need.is_gang:
            self.report("explain", f"{show(task)} waits, but has candidates\n{explanation}")
        if not task.node_id and len(world.waiting()) <= CURRENT_REASONS:
            words = {"resources": "insufficient", "taints": "taint", "constraints": "constraints"}
            for name, word in words.items():
                if (word in explanation.reason) != (name in explanation.rejections):
                    self.report("reason", f"{show(task)}\n{explanation}")
