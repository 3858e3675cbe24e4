"""The share of a production cluster's GPUs that each strategy allocates, and the CPU time it takes.

``--traces`` is a folder with the "openb" trace of an Alibaba cluster (cluster-trace-gpu-v2023):
``openb_node_list_gpu_node.csv`` and ``openb_pod_list_WORKLOAD.csv``. They are in ``data/csv`` of
https://github.com/hkust-adsl/kubernetes-scheduler-simulator (Apache License 2.0).

The method is that of Weng et al., "Beware of Fragmentation", USENIX ATC 2023. Pods are drawn at
random and added to the trace until they ask for 130 % of the GPUs. They are shuffled and placed in
that order, and none is moved. Each pod is a service of one task. The allocation is summed from the
assignments, which are checked against each node's CPUs, memory, model and single GPUs.

``--curve FILE`` draws the allocation against the demand as SVG. ``--costs`` measures instead how
the time grows with four times the nodes and pods, what ``Fleet`` takes beside ``plan``, and what
one more step in a fleet takes at both sizes.
"""

from __future__ import annotations

import csv
import gc
import random
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from statistics import fmean
from time import process_time
from typing import NamedTuple, TypeVar

import attrs

import harness
from harness import Row, Unavailable, row
from pyswarm.model import Node, ServiceSpec
from pyswarm.scheduler import Plan, plan
from pyswarm.testing import placement

T = TypeVar("T")

DEMAND_PERCENT = 130
PUBLISHED = {"default": 95.4, "gpuspec33": 94.5}  # FGD, the best policy of the paper
COLOURS = ("#0072b2", "#d55e00", "#009e73")
STEPS = 200


class Machine(NamedTuple):
    milli_cpus: int
    mebibytes: int
    gpus: int
    model: str


class Pod(NamedTuple):
    milli_cpus: int
    mebibytes: int
    milli_gpus: int
    models: tuple[str, ...]


def _rows(path: Path) -> list[dict[str, str]]:
    if not path.is_file():
        raise Unavailable(f"{path} does not exist; see --help for where to get the trace")
    with path.open(newline="", encoding="utf-8-sig") as file:
        return list(csv.DictReader(file))


@cache
def _spec(pod: Pod) -> ServiceSpec:
    return placement.service(
        "pod",
        reserve_cpu=pod.milli_cpus / 1000,
        reserve_memory=pod.mebibytes << 20,
        generic={"gpu": pod.milli_gpus / 1000} if pod.milli_gpus else {},
        constraints=[f"node.labels.model in ({', '.join(pod.models)})"] if pod.models else [],
    )


class Trace:
    """The nodes and pods of one run, ``size`` times those of the files."""

    def __init__(self, folder: Path, workload: str, seed: int, size: int = 1) -> None:
        machines = size * [
            Machine(int(one["cpu_milli"]), int(one["memory_mib"]), int(one["gpu"]), one["model"])
            for one in _rows(folder / "openb_node_list_gpu_node.csv")
        ]
        listed = [
            Pod(
                int(one["cpu_milli"]),
                int(one["memory_mib"]),
                int(one["num_gpu"]) * int(one["gpu_milli"]),
                tuple(sorted(set(filter(None, one["gpu_spec"].split("|"))))),
            )
            for one in _rows(folder / f"openb_pod_list_{workload}.csv")
        ]
        self.capacity = 1000 * sum(machine.gpus for machine in machines)
        rng, pods = random.Random(seed), size * listed
        room = self.capacity * DEMAND_PERCENT // 100 - sum(pod.milli_gpus for pod in pods)
        while (room := room - (pod := rng.choice(listed)).milli_gpus) >= 0:
            pods.append(pod)
        rng.shuffle(pods)
        self.machines = {f"node-{number}": one for number, one in enumerate(machines)}
        self.pods = {f"pod-{number}": pod for number, pod in enumerate(pods)}
        self.nodes: list[Node] = [
            placement.node(
                name,
                cpus=one.milli_cpus / 1000,
                memory=one.mebibytes << 20,
                generic={"gpu": one.gpus},
                labels={"model": one.model},
            )
            for name, one in self.machines.items()
        ]
        self.services = [attrs.evolve(_spec(pod), name=name) for name, pod in self.pods.items()]

    def curve(self, made: Plan) -> list[float]:
        """Return the allocated percentage of the GPUs for each whole percent of demand."""
        self._check(made)
        placed = {one.service for one in made.assignments}
        points = [0.0] * (DEMAND_PERCENT + 1)
        demand = allocated = 0
        for name, pod in self.pods.items():
            demand += pod.milli_gpus
            allocated += pod.milli_gpus if name in placed else 0
            points[-(-100 * demand // self.capacity)] = 100 * allocated / self.capacity
        return points

    def _check(self, made: Plan) -> None:
        cpus, memory, gpus = Counter[str](), Counter[str](), Counter[tuple[str, str]]()
        for one in made.assignments:
            pod, machine = self.pods[one.service], self.machines[one.node]
            units = one.units.get("gpu", ())
            assert len(units) == -(-pod.milli_gpus // 1000), one
            assert not pod.models or machine.model in pod.models, one
            cpus[one.node] += pod.milli_cpus
            memory[one.node] += pod.mebibytes
            assert cpus[one.node] <= machine.milli_cpus, one
            assert memory[one.node] <= machine.mebibytes, one
            for unit in units:
                gpus[one.node, unit] += pod.milli_gpus // len(units)
                assert int(unit) < machine.gpus and gpus[one.node, unit] <= 1000, one


def timed(work: Callable[..., T], *arguments: object) -> tuple[T, float]:
    gc.collect()
    started = process_time()
    return work(*arguments), process_time() - started


def planned(trace: Trace, strategy: str) -> Plan:
    return plan(trace.nodes, trace.services, strategy=strategy)


def settled(trace: Trace, strategy: str) -> placement.Fleet:
    fleet = placement.fleet(trace.nodes, trace.services, strategy=strategy)
    assert fleet.plan.assignments and fleet.plan.pending
    return fleet


def step_time(trace: Trace, strategy: str) -> float:
    """Return the seconds for one more service, in a fleet that holds a tenth of the pods."""
    start = len(trace.services) // 10
    fleet = placement.fleet(trace.nodes, trace.services[:start], strategy=strategy).settled()

    def steps(fleet: placement.Fleet) -> None:
        for spec in trace.services[start : start + STEPS]:
            fleet = fleet.deploy(spec)
            assert fleet.plan.assignments or fleet.missing
            fleet = fleet.settled()

    return timed(steps, fleet)[1] / STEPS


def cost_rows(folder: Path, workload: str, strategy: str) -> Iterator[Row]:
    what = f"{workload}, {strategy}"
    trace = Trace(folder, workload, 0)
    made, once = timed(planned, trace, strategy)
    places = [(one.service, one.node, one.units) for one in made.assignments]
    del made
    fleet, seconds = timed(settled, trace, strategy)
    assert [(one.service, one.node, one.units) for one in fleet.plan.assignments] == places
    del fleet
    yield row("plan", once, "s", what)
    yield row("Fleet against plan", seconds / once, "×", what)
    yield row("one more step", 1000 * step_time(trace, strategy), "ms", what)
    trace = Trace(folder, workload, 0, size=4)
    yield row("one more step, four times the size", 1000 * step_time(trace, strategy), "ms", what)
    yield row("plan, four times the size", timed(planned, trace, strategy)[1] / once, "×", what)


def drawing(curves: Mapping[str, Mapping[str, Sequence[float]]]) -> str:
    """Return an SVG image with one panel for each workload, from 70 % of demand on."""
    parts = []
    for panel, (workload, by_strategy) in enumerate(curves.items()):

        def x(demand: float, left: int = 50 + 400 * panel) -> float:
            return left + (demand - 70) * 5.5

        def y(allocated: float) -> float:
            return round(270 - (allocated - 60) * 6, 1)

        def text(at_x: float, at_y: float, words: object, anchor: str = "middle") -> str:
            return f'<text x="{at_x}" y="{at_y}" text-anchor="{anchor}">{words}</text>'

        for tick in range(60, 101, 10):
            parts.append(f'<path d="M{x(70)} {y(tick)}H{x(130)}" stroke="#ddd"/>')
            parts.append(text(x(69), y(tick) + 4, f"{tick} %", "end"))
        parts += [text(x(tick), 286, f"{tick} %") for tick in range(70, 131, 10)]
        parts += [text(x(100), 18, f"GPUs allocated: {workload}"), text(x(100), 304, "demand")]
        if (best := PUBLISHED.get(workload)) is not None:
            parts.append(
                f'<path d="M{x(70)} {y(best)}H{x(130)}" stroke="#555" stroke-dasharray="3"/>'
            )
            parts.append(text(x(70), y(best) - 4, f"FGD at 130 %: {best} %", "start"))
        for number, (strategy, points) in enumerate(by_strategy.items()):
            colour, top = COLOURS[number % len(COLOURS)], 225 + 16 * number
            visible = (at for at in range(70, len(points)) if points[at] >= 60)
            line = " ".join(f"{x(at)},{y(points[at])}" for at in visible)
            parts.append(
                f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>'
            )
            parts.append(f'<path d="M{x(102)} {top - 4}h16" stroke="{colour}" stroke-width="2"/>')
            parts.append(text(x(106), top, strategy, "start"))
    size = f'width="{400 * len(curves) + 10}" height="315"'
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">'
    )
    return "\n".join([head, f'<rect {size} fill="#fff"/>', *parts, "</svg>", ""])


def measure(
    traces: str = "traces",
    workloads: tuple[str, ...] = ("default", "gpuspec33"),
    strategies: tuple[str, ...] = ("least-fragmentation", "binpack", "spread"),
    seeds: int = 10,
    curve: str = "",
    costs: bool = False,
) -> Iterator[Row]:
    curves: dict[str, dict[str, list[float]]] = {}
    for workload in workloads:
        for strategy in strategies:
            if costs:
                yield from cost_rows(Path(traces), workload, strategy)
                continue
            runs, times = [], []
            for seed in range(seeds):
                trace = Trace(Path(traces), workload, seed)
                made, seconds = timed(planned, trace, strategy)
                runs.append(trace.curve(made))
                times.append(seconds)
                del made
            mean = [fmean(points) for points in zip(*runs, strict=True)]
            curves.setdefault(workload, {})[strategy] = mean
            ends = [points[-1] for points in runs]
            what = f"{workload}, {strategy}"
            yield row("GPUs allocated", mean[-1], "%", what, least=min(ends), most=max(ends))
            yield row("CPU time of a run", fmean(times), "s", what)
    if curve:
        Path(curve).write_text(drawing(curves), encoding="utf-8")


if __name__ == "__main__":
    harness.main(measure)
