"""How often the placement assertions are unproved on realistic fleets.

Each seed gives one fleet, about which six questions are asked. The share of unproved answers does
not depend on the machine. ``slow`` is the share that is unproved or takes over a second of CPU
time. With ``--priorities``, databases, GPU services and global agents have a high priority.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from statistics import median
from time import process_time
from typing import NamedTuple

import harness
from harness import Row, row
from harness.realistic_fleets import Sample, generate

SLOW_S = 1.0
LOADS = (0.4, 0.55, 0.7, 0.9)  # the upper end of each range


class Answer(NamedTuple):
    verdict: str
    seconds: float


def questions(sample: Sample) -> dict[str, Callable[..., None]]:
    fleet = sample.fleet
    return {
        "lose a node": fleet.assert_survives,
        "lose two nodes": partial(fleet.assert_survives, count=2, quorum=False),
        "lose a zone": partial(fleet.assert_survives, any_of="zone"),
        "drain a node": fleet.assert_drains,
        "drain a zone": partial(fleet.assert_drains, any_of="zone"),
        "release": partial(fleet.assert_rolls_out, *sample.release),
    }


def ask(question: Callable[[], None]) -> Answer:
    started, verdict = process_time(), "passed"
    try:
        question()
    except AssertionError as error:
        verdict = "unproved" if str(error).startswith("unproved") else "failed"
    return Answer(verdict, process_time() - started)


def summary(what: str, answers: list[Answer], workload: str) -> Row:
    verdicts, seconds = zip(*answers, strict=True)
    slow = sum(answer.verdict == "unproved" or answer.seconds > SLOW_S for answer in answers)
    unproved = [answer.seconds for answer in answers if answer.verdict == "unproved"]
    return row(
        what,
        100 * verdicts.count("unproved") / len(answers),
        "% unproved",
        workload,
        slow=100 * slow / len(answers),
        asked=len(answers),
        failed=verdicts.count("failed"),
        median_s=median(seconds),
        median_unproved_s=median(unproved or [0.0]),
        longest_s=max(seconds),
    )


def measure(
    first: int = 2001, count: int = 40, priorities: bool = False, accept_simulated: bool = False
) -> Iterator[Row]:
    options = {"accept_simulated": True} if accept_simulated else {}
    by_question, by_load = (
        defaultdict[str, list[Answer]](list),
        defaultdict[float, list[Answer]](list),
    )
    for seed in range(first, first + count):
        sample = generate(seed, has_priorities=priorities)
        for name, question in questions(sample).items():
            by_question[name].append(answer := ask(partial(question, **options)))
            by_load[next(load for load in LOADS if sample.load <= load)].append(answer)
    workload = f"{count} fleets from seed {first}"
    for name, answers in by_question.items():
        yield summary(name, answers, workload)
    for load, answers in sorted(by_load.items()):
        yield summary(f"up to {load:.0%} reserved", answers, workload)
    yield summary("all", [one for answers in by_question.values() for one in answers], workload)


if __name__ == "__main__":
    harness.main(measure)
