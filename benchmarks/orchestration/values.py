"""What generated code and the change of class gain for a task (see ``pyswarm.model.codegen``).

Each operation is compared with the fastest way to do it without the technique.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from time import process_time
from timeit import Timer
from typing import Any

import attrs

import harness
from harness import Row, row
from pyswarm.model import Task, replace, service_spec, wire
from pyswarm.model.codegen import compile_function

FIELDS = attrs.fields(Task)


def microseconds(call: Callable[[], object], calls: int) -> float:
    """Return the CPU time of one call, from the best of five rounds."""
    return min(Timer(call, timer=process_time).repeat(5, calls)) / calls * 1e6


def without_twin(value_of: Callable[[int, str], str]) -> Callable[[Any], Task]:
    """Generate a function that fills a frozen task through the descriptors of its slots."""
    scope: dict[str, Any] = {"Task": Task, "new": object.__new__}
    body = ["task = new(Task)"]
    for number, field in enumerate(FIELDS):
        scope[f"set_{field.name}"] = vars(Task)[field.name].__set__
        scope[f"default_{field.name}"] = field.default
        body.append(f"set_{field.name}(task, {value_of(number, field.name)})")
    return compile_function(Task, "fill", ["given"], [*body, "return task"], scope)


def measure(calls: int = 20_000) -> Iterator[Row]:
    spec = service_spec("web", image="nginx").task
    task = Task("task", "service", spec, slot=1)
    copy = without_twin(lambda _, name: f"given.{name}")
    fill = without_twin(lambda n, name: f"given[{n}] if {n} in given else default_{name}")
    decode = wire.decoder_of(Task, trusted=True, apart=("spec",))
    record = {0: task.id, 1: task.service_id, 2: spec}
    assert copy(task) == task and fill(record) == decode(record)
    equal = replace(task)

    def compare_in_a_loop() -> bool:
        return all(getattr(task, one.name) == getattr(equal, one.name) for one in FIELDS)

    cases = {
        "the change of class, against generated code that sets frozen slots": {
            "construct": (lambda: Task("task", "service", spec), lambda: fill(record)),
            "copy": (lambda: replace(task), lambda: copy(task)),
            "decode": (lambda: decode(record), lambda: fill(record)),
        },
        "generated code, against generic code": {
            "change a field": (lambda: replace(task, slot=2), lambda: attrs.evolve(task, slot=2)),
            "compare": (lambda: task == equal, compare_in_a_loop),
        },
    }
    for workload, operations in cases.items():
        for name, (ours, plain) in operations.items():
            fast, slow = microseconds(ours, calls), microseconds(plain, calls)
            yield row(name, slow / fast, "x faster", workload, with_us=fast, without_us=slow)


if __name__ == "__main__":
    harness.main(measure)
