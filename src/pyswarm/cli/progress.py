"""Shows the progress of services while a command waits for a deployment, update or move.

The command blocks in the public method that waits, and a thread polls the swarm meanwhile. Each
poll gives one :class:`Row` for each service. A terminal redraws the rows in place, and a pipe gets
a line whenever a row changes. Progress goes to standard error, so that standard output has only
the result.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from math import ceil
from typing import TYPE_CHECKING

import attrs

from pyswarm import Blocked, Converged, Failed, Outcome
from pyswarm._core.orchestrator.budget import budget_waits
from pyswarm._core.orchestrator.conditions import is_paused_for_approval, service_note
from pyswarm._core.orchestrator.diagnosis import (
    describe_activity,
    has_problem,
    latest_task,
    slot_identity,
    specific_reason,
    summarize,
)
from pyswarm._core.orchestrator.event_messages import (
    describe_error,
    describe_problem,
    describe_task,
    short_task_name,
)
from pyswarm._core.orchestrator.task import has_ended, is_job, is_live, is_unplaced
from pyswarm.cli.output import print_line, print_warning, wants_json
from pyswarm.cli.screen import bar
from pyswarm.cli.waiting import waiting_for
from pyswarm.errors import DeadlineExceeded, FailedPrecondition, SwarmError
from pyswarm.model import Replicated, Service, Task, TaskState
from pyswarm.model.rules.spec_history import needs_last_good
from pyswarm.model.strings import printable

if TYPE_CHECKING:
    from rich.text import Text

    from pyswarm.blocking import Cluster, ServiceHandle

POLL_S = 0.25
IDLE_FACTOR = 4  # the pause is this many times as long as the poll, to limit a large swarm's load
JOIN_S = 5.0  # a poll that waits for a leader must not delay the end of the command


@attrs.frozen
class TaskProblem:
    """A task that failed or has no node, with its last output."""

    task_id: str
    text: str
    output: tuple[str, ...] = ()
    retry_at: float = attrs.field(default=0.0, eq=False)
    """When its replacement starts, in seconds since the epoch; 0.0 if none is waiting."""

    def lines(self) -> list[str]:
        """Return the description, the output, and the time until the next attempt."""
        seconds_left = ceil(self.retry_at - time.time())
        retry = [f"next attempt in {seconds_left} s"] if seconds_left > 0 else []
        return [self.text, *(f"| {line}" for line in self.output), *retry]


@attrs.frozen
class Row:
    """The progress of one service."""

    name: str
    done: int
    total: int
    activity: str
    problem: TaskProblem | None = None


def diagnose(
    cluster: Cluster, task: Task, tasks: Iterable[Task], nodes: Mapping[str, str]
) -> TaskProblem:
    """Describe a task that failed or has no node. ``tasks`` are all tasks of its service."""
    explanation = cluster.explain(task)
    if is_unplaced(task):
        return TaskProblem(
            task.id,
            f"{short_task_name(task, nodes)} waits: {specific_reason(explanation) or task.err}",
        )
    waiting = (
        other.start_after
        for other in tasks
        if slot_identity(other) == slot_identity(task) and other.desired_state is TaskState.READY
    )
    text = f"{short_task_name(task, nodes)} {describe_task(task, nodes)}: {describe_problem(task)}"
    return TaskProblem(task.id, text, explanation.last_lines, max(waiting, default=0.0))


class ServiceProgress:
    """Counts the tasks of services that run their current spec."""

    def __init__(
        self, cluster: Cluster, services: Sequence[ServiceHandle], *, is_monitored: bool = False
    ) -> None:
        self._cluster = cluster
        self._changed_at = {service.id: service.updated_at for service in services}
        self._began = time.time()
        self._is_monitored = is_monitored
        self._problems: dict[str, TaskProblem] = {}

    def services(self) -> list[ServiceHandle]:
        """Return the watched services that still exist."""
        return self._cluster.services.list(id=[*self._changed_at]) if self._changed_at else []

    def poll(self, is_final: bool = False) -> list[Row]:
        """Return the current rows."""
        nodes_by_id = {node.id: node.value for node in self._cluster.nodes.list()}
        nodes = {id: node.hostname or id for id, node in nodes_by_id.items()}
        rows = []
        for handle in self.services():
            service, tasks = handle.value, [task.value for task in handle.tasks()]
            done, total = self._count(handle, tasks)
            note = describe_error(service_note(service))
            if not total and not note:  # a global service may have no node
                note = summarize(service, tasks, time.time(), nodes_by_id).problem
            waits = budget_waits(service, tasks, nodes_by_id.get).values()
            activity = note or describe_activity(tasks, nodes_by_id) or next(iter(waits), "")
            if done == total and not note and (is_final or not activity):
                activity = self._final_activity(service, is_final)
            rows.append(
                Row(handle.name, done, total, activity, self._latest_problem(service, tasks, nodes))
            )
        return rows

    def _count(self, service: ServiceHandle, tasks: Sequence[Task]) -> tuple[int, int]:
        progress = service.progress()
        return progress.done, progress.wanted

    def _final_activity(self, service: Service, is_final: bool) -> str:
        if is_job(service):
            return "completed"
        is_verifying = self._is_monitored and not is_final
        return "verifying that the tasks keep running" if is_verifying else "running"

    def _latest_problem(
        self, service: Service, tasks: Sequence[Task], nodes: Mapping[str, str]
    ) -> TaskProblem | None:
        """Return the latest problem since the service was changed. A problem from before this
        command counts only while the service still suffers from it."""
        since = self._changed_at[service.id]
        if not summarize(service, tasks, time.time()).problem:
            since = max(since, self._began)
        task = latest_task(
            task
            for task in tasks
            if has_problem(task) and (task.status_at >= since or is_unplaced(task))
        )
        if task is None:
            return None
        problem = self._problems.get(service.id)
        if (
            problem is None
            or problem.task_id != task.id
            or is_unplaced(task)
            or not problem.retry_at
        ):
            problem = self._problems[service.id] = diagnose(self._cluster, task, tasks, nodes)
        return problem


class MoveProgress(ServiceProgress):
    """Counts how many of the given tasks have been replaced, as in a drain or a rebalance."""

    def __init__(self, cluster: Cluster, tasks: Iterable[Task]) -> None:
        self._moving = [task for task in tasks if is_live(task) and not has_ended(task)]
        ids = [*{task.service_id for task in self._moving}]
        super().__init__(cluster, cluster.services.list(id=ids) if ids else [])

    def replicated(self) -> list[ServiceHandle]:
        """Return the services whose tasks get replacements on other nodes."""
        return [service for service in self.services() if isinstance(service.spec.mode, Replicated)]

    def _count(self, service: ServiceHandle, tasks: Sequence[Task]) -> tuple[int, int]:
        moving = {task.id: task.slot for task in self._moving if task.service_id == service.id}
        live = [task for task in tasks if is_live(task)]
        if not isinstance(service.spec.mode, Replicated):
            return len(moving.keys() - {task.id for task in live}), len(moving)
        replaced = {
            task.slot for task in live if task.state is TaskState.RUNNING and task.id not in moving
        }
        return len(replaced.intersection(moving.values())), len(moving)

    def _final_activity(self, service: Service, is_final: bool) -> str:
        return "moved" if isinstance(service.spec.mode, Replicated) else "stopped"


# -- displays

Show = Callable[[Sequence[Row], str], None]
"""Shows rows, and the error of the last poll if it failed."""


def _line_display(as_json: bool) -> Show:
    """Return a display that prints what has changed. With ``--json``, it only warns of problems."""
    seen: dict[tuple[str, str], object] = {}

    def is_new(name: str, part: str, value: object) -> bool:
        before, seen[name, part] = seen.get((name, part)), value
        return bool(value) and value != before

    def show(rows: Sequence[Row], error: str) -> None:
        for row in rows:
            separator = " - " if row.activity.startswith(f"{row.name}.") else " "
            line = f"{row.name}: {row.done}/{row.total}{separator}{row.activity}".rstrip()
            if is_new(row.name, "state", line) and not as_json:
                print_line(line, err=True)
            if row.problem is not None and is_new(row.name, "problem", row.problem):
                for text in row.problem.lines()[: 1 if as_json else None]:
                    line = f"{row.name}: {text}"
                    print_warning(line, as_json=True) if as_json else print_line(line, err=True)
        if is_new("", "error", error):
            print_warning(error, as_json=as_json)

    return show


def _render_frame(rows: Sequence[Row], error: str, height: int) -> Text:
    """Return the rows as a terminal shows them. If not all rows fit, the unfinished rows come
    first."""
    from rich.text import Text

    if len(rows) > height // 2:
        rows = sorted(rows, key=lambda row: (row.problem is None, row.done == row.total))
    width = max((len(row.name) for row in rows), default=0)
    lines = [Text(printable(error), "red")] if error else []
    for row in rows:
        colour = "green" if row.done == row.total else "red" if row.problem else "yellow"
        lines.append(
            Text.assemble(
                (printable(row.name.ljust(width)), "bold"),
                (f"  {bar(row.done / row.total if row.total else 1.0)}", colour),
                printable(f"  {row.done}/{row.total}  {row.activity}"),
            )
        )
        lines += [
            Text(f"  {printable(line)}") for line in (row.problem.lines() if row.problem else ())
        ]
    return Text("\n").join(lines)


def _choose_display() -> tuple[AbstractContextManager[object], Show]:
    """Return a context in which to show progress, and the function that shows it."""
    if sys.stdout.isatty() and sys.stderr.isatty() and not wants_json():
        from rich.console import Console
        from rich.live import Live

        console = Console(stderr=True)
        if console.is_interactive:
            live = Live(console=console, auto_refresh=False)
            return live, lambda rows, error: live.update(
                _render_frame(rows, error, console.height), refresh=True
            )
    return nullcontext(), _line_display(wants_json())


@contextmanager
def show_progress(progress: ServiceProgress, *, quiet: bool = False) -> Iterator[None]:
    """Show the progress during the block, and the final state after it."""
    waiting_for("")
    if quiet:
        yield
        return
    (display, show), is_done = _choose_display(), threading.Event()

    def poll() -> None:
        rows: list[Row] = []
        while not is_done.is_set():
            began, error = time.monotonic(), ""
            try:
                rows = progress.poll()
            except SwarmError as problem:
                error = f"the progress is unknown: {problem}"
            if not is_done.is_set():
                show(rows, error)
            is_done.wait(max(POLL_S, IDLE_FACTOR * (time.monotonic() - began)))

    thread = threading.Thread(target=poll, daemon=True)
    try:
        with display:
            thread.start()
            try:
                yield
            finally:
                is_done.set()
                thread.join(JOIN_S)
            with suppress(SwarmError):
                show(progress.poll(is_final=True), "")
    except KeyboardInterrupt:
        print_warning("stopped waiting; the swarm continues with the change")
        raise


# -- outcomes


class Deadline:
    """One timeout for waiting on several services in turn."""

    def __init__(self, timeout: float | None) -> None:
        self._timeout = timeout
        self._began = time.monotonic()

    def remaining(self) -> float | None:
        """Return the seconds that are left, or None without a timeout."""
        if self._timeout is None:
            return None
        return max(round(self._timeout - (time.monotonic() - self._began), 1), POLL_S)

    def wait_converged(self, service: ServiceHandle) -> Outcome:
        """Wait until the service has converged and kept running, or cannot."""
        if self._timeout is None:
            return service.wait_converged(monitored=True, check=False)
        try:
            return service.wait_converged(timeout=self.remaining(), monitored=True, check=False)
        except DeadlineExceeded as error:
            raise DeadlineExceeded(
                f"{service.name} did not converge within {self._timeout:g} s",
                hint=f"the swarm keeps trying; see `pyswarm explain {service.name}`",
                details=error.details,
            ) from None


def requested_pause(outcome: Outcome) -> str:
    """Return a sentence if an update has paused where its ``pause_after`` asked it to, or ""."""
    name, update = outcome.service.spec.name, outcome.service.update_status
    if (
        not isinstance(outcome, Blocked)
        or outcome.tasks
        or outcome.service.ordered_after
        or not update
        or not is_paused_for_approval(update)
    ):
        return ""
    return (
        f"{name}: paused as requested; `pyswarm service resume {name}` continues the update, and "
        "`rollback` undoes it"
    )


def check_outcomes(outcomes: Iterable[Outcome], prefix: str = "") -> None:
    """Raise ``FailedPrecondition`` unless every service has converged or paused as requested."""
    problems = [
        outcome
        for outcome in outcomes
        if not isinstance(outcome, Converged) and not requested_pause(outcome)
    ]
    if not problems:
        return
    first = problems[0]
    name, update = first.service.spec.name, first.service.update_status
    hint = f"see `pyswarm explain {name}`"
    if update is not None and update.state.is_paused:
        command = "rollback --last-good" if needs_last_good(first.service) else "rollback"
        hint += f"; `pyswarm service {command} {name}` undoes the update, and `resume` continues it"
    raise FailedPrecondition(
        prefix + "; ".join(map(_describe_outcome, problems)),
        hint=hint,
        details={
            "services": {
                outcome.service.spec.name: type(outcome).__name__.lower() for outcome in problems
            },
            "last_lines": list(first.last_lines) if isinstance(first, Failed) else [],
        },
    )


def _describe_outcome(outcome: Failed | Blocked) -> str:
    name = outcome.service.spec.name
    if isinstance(outcome, Blocked):
        needs = (
            specific_reason(explanation)
            for explanation in outcome.explanations
            if explanation.rejections
        )
        return ": ".join([f"{name} is blocked", outcome.reason, *dict.fromkeys(needs)])
    reason = describe_error(outcome.reason)
    for task in outcome.tasks[:1]:
        if task.err and task.err in outcome.reason:
            reason = outcome.reason.replace(task.err, describe_problem(task))
        elif task.err:
            reason += f": {describe_problem(task)}"
    return f"{name} failed: {reason}"
