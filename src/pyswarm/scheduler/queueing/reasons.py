"""Writes why tasks are pending, and again whenever the filters' verdicts have changed."""

from collections import Counter

from pyswarm.model.replace import replace
from pyswarm.model.rules.stored_texts import MESSAGE_GANG, STICKY_WAIT
from pyswarm.model.settings.policies import STICKY_HINT
from pyswarm.model.states import Availability
from pyswarm.scheduler.base.steps import FILTER_WORK, GROUP_WORK, Steps, finish
from pyswarm.scheduler.matching.filters import FILTERS, Filter, LabelLimitFilter
from pyswarm.scheduler.matching.group import GroupKey, TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo, is_up
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.matching.verdicts import (
    LABEL_LIMITS,
    PASSES,
    REPLICAS,
    Verdicts,
    first_rejection,
    sentence,
)
from pyswarm.scheduler.placing.placement import Decision
from pyswarm.scheduler.placing.reserving import Reserving
from pyswarm.scheduler.queueing.hidden_refusals import HiddenRefusals
from pyswarm.scheduler.tracking.agenda import Refusals
from pyswarm.scheduler.tracking.state import ClusterState

MESSAGE_BACKOFF = "waiting after repeated preemptions"


class Reasons:
    """The part of the scheduler that keeps ``Task.err`` of pending tasks up to date."""

    def __init__(self, state: ClusterState, reserving: Reserving) -> None:
        self._state, self._agenda, self._plugins = state, state.agenda, state.plugins
        self._reserving = reserving
        self.explained: int = 0  # the position in `altered` up to which reasons were written
        self._hidden = HiddenRefusals(state)

    def write(self, decisions: list[Decision], limit: int) -> Steps[None]:
        """Write the reasons of pending tasks, where they have changed."""
        state, agenda = self._state, self._agenda
        freed_end = state.freed.end
        self._hidden.forget_gangs()
        owners = yield from self._owners_on_changed_nodes()
        for shape, pending in agenda.pending.items():
            verdicts = pending.verdicts
            changed = yield from verdicts.catch_up(state.nodes, state.altered, freed_end)
            newly_fits, verdicts.newly_fits = verdicts.newly_fits, False
            if newly_fits and verdicts.passing and state.shapes.on_neighbours:
                # A task that was just placed may satisfy these groups' constraints on neighbours.
                # Gangs are left out, because they can be pending even if some nodes pass.
                others = [g for g in pending.groups.values() if not g.policy.is_gang]
                agenda.add_all(others)
                if len(others) == len(pending.groups):
                    continue
            # Otherwise the nodes that pass have just been tried.
            groups = pending.groups if changed or pending.stale else owners.get(shape)
            if not groups:
                continue
            pending.stale = False
            if len(pending.refusals) > 2 * len(state.filters) * len(pending.groups):
                pending.refusals.clear()  # most of them are about groups that no longer wait
            common = ""  # shared by the groups whose reason depends only on the shape
            asked, text = None, ""
            for group in groups.values():
                yield GROUP_WORK
                if asked is not None and self._reserving.answers_for(asked, group):
                    group.full = asked.full
                elif state.filters or group.policy.is_sticky or not self._reserving.is_plain(group):
                    text = yield from self.text_for(group, verdicts, pending.refusals)
                    asked = group
                else:
                    text = common = common or finish(self.text_for(group, verdicts))
                    asked = None
                if text == group.text:
                    continue
                group.text = text
                for task in list(group.tasks.values()):
                    if task.err == text:
                        continue
                    if len(decisions) >= limit:
                        group.text = None
                        pending.stale = True
                        agenda.add(group)
                        break
                    new = group.tasks[task.id] = replace(task, err=text, status_at=state.now)
                    decisions.append(Decision(task, new))
        self._hidden.forget_gangs()

    def _owners_on_changed_nodes(self) -> Steps[dict[Shape, dict[GroupKey, TaskGroup]]]:
        """Return the pending groups with room set aside on a changed node. A reason leaves that
        room out, so it can change although the verdicts stay the same."""
        state = self._state
        owners: dict[Shape, dict[GroupKey, TaskGroup]] = {}
        seen, self.explained = self.explained, state.altered.end
        indexes = state.altered.since(seen) if state.reservations.owners else ()
        infos = state.nodes if indexes is None else map(state.nodes.__getitem__, indexes)
        for info in filter(None, infos):
            for reservation in info._reservations.values():
                group = state.waiting.group_by_task.get(reservation.owner.id)
                if group is None or group.shape not in self._agenda.pending:
                    continue
                if group.key in self._agenda.pending[group.shape].groups:
                    owners.setdefault(group.shape, {})[group.key] = group
            yield 1
        return owners

    def text_for(
        self, group: TaskGroup, verdicts: Verdicts, known: Refusals | None = None
    ) -> Steps[str]:
        state = self._state
        if self._agenda.is_postponed(group):
            return MESSAGE_BACKOFF
        own = state.without_own_room(group)
        if group.task.data_nodes is not None:
            return self._data_text(group, own)
        if (home := state.slot_node(group.task)) is not None:
            return self._sticky_text(group, own.get(home.index, home))
        totals = list(verdicts.counts)
        for index, info in own.items():
            totals[verdicts.by_node[index]] -= 1
            totals[first_rejection(info, group.shape)] += 1
        is_full = not totals[PASSES]  # then no custom filter is the first to reject a node
        if state.filters or group.policy.max_replicas_per:
            group.counts = state.counts_of(group.service_id)
            state.note_full_labels(group)
            counts: dict[Filter, int] = dict.fromkeys((*FILTERS, *self._plugins.filters), 0)
            if is_full:
                counts |= zip(FILTERS[:REPLICAS], totals, strict=False)
            for info in () if is_full else state.by_id.values():
                rejected = state.fit.rejected_by(own.get(info.index, info), group)
                if rejected is not None:
                    counts[rejected] += 1
                yield FILTER_WORK
            for plugin in self._plugins.filters:
                if not counts[plugin]:
                    counts[plugin] = yield from self._hidden.count(plugin, group, is_full, known)
            numbers = list(counts.items())
            labels = " and ".join(label for label, _ in group.policy.max_replicas_per)
            numbers[LABEL_LIMITS] = (LabelLimitFilter(labels), numbers[LABEL_LIMITS][1])
        else:
            numbers = list(zip(FILTERS, totals, strict=False))
            if group.max_replicas and totals[PASSES] and not group.policy.is_gang:
                numbers[REPLICAS] = (FILTERS[REPLICAS], totals[PASSES])
        explanation = sentence(numbers)
        if group.policy.is_gang:
            explanation = "; ".join(filter(None, (MESSAGE_GANG, explanation)))
        explanation += self._reserving.budget_note(group)
        return f"no suitable node ({explanation})" if explanation else "no suitable node"

    def _data_text(self, group: TaskGroup, own: dict[int, NodeInfo]) -> str:
        """Return the reason of tasks that wait for a node with their data."""
        state = self._state
        group.counts = state.counts_of(group.service_id)
        state.note_full_labels(group)
        infos = filter(None, map(state.by_id.get, group.task.data_nodes or ()))
        counts = Counter(state.fit.rejected_by(own.get(one.index, one), group) for one in infos)
        why = sentence([(one, count) for one, count in counts.items() if one is not None])
        why = "; ".join(filter(None, (MESSAGE_GANG * group.policy.is_gang, why)))
        why += self._reserving.budget_note(group)
        return f"no suitable node ({state.data_note(group.task, why)})"

    def _sticky_text(self, group: TaskGroup, home: NodeInfo) -> str:
        """Return the reason of a slot that waits for its node. The other nodes do not matter."""
        state, node = self._state, home.node
        group.counts = state.counts_of(group.service_id)
        state.note_full_labels(group)
        if not is_up(node):
            why = f", which is {node.state}"
        elif not home.ready:
            is_drained = node.spec.availability is Availability.DRAIN
            why = f", which is {'drained' if is_drained else 'paused'}"
        elif rejecter := state.fit.rejected_by(home, group):
            why = ": " + rejecter.explain(1).replace("1 node", "that node")
        else:
            why = f": {MESSAGE_GANG}" if group.policy.is_gang else ""
        why += self._reserving.budget_note(group)
        return f"no suitable node ({STICKY_WAIT} {home.name}{why}; {STICKY_HINT})"
