"""CPU time to read a stack file, beside PyYAML's own loaders.

PyYAML returns plain data. pyswarm's reader also keeps the text, file and line of every value.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator
from time import process_time

import yaml

import harness
from harness import Row, row
from pyswarm._base.document import read_document

SERVICE = """
  web-{n}:
    image: registry.example.com/team/web:{n}.10
    command: ["serve", "--port", "{n}"]
    environment:
      FIRST: "value {n}"
      SECOND: 01
    deploy:
      replicas: 3
      resources:
        limits: {{cpus: "0.50", memory: 512M}}
    ports:
      - "{n}:80"
    networks: [front, back]"""


def cpu_ms(read: Callable[[], object], runs: int) -> float:
    """Milliseconds of CPU time, the median of several runs."""
    times = []
    for _ in range(runs):
        started = process_time()
        read()
        times.append(process_time() - started)
    return statistics.median(times) * 1000


def measure(lines: int = 2800, runs: int = 7) -> Iterator[Row]:
    count = lines // SERVICE.count("\n")
    text = "services:" + "".join(SERVICE.format(n=n) for n in range(1, count + 1))
    workload = f"{text.count(chr(10)) + 1} lines, median of {runs} runs, CPU time"
    for name, with_c in (("libyaml", True), ("Python", False)):
        if with_c and not yaml.__with_libyaml__:
            continue
        loader = yaml.CSafeLoader if with_c else yaml.SafeLoader
        yaml.__with_libyaml__, was = with_c, yaml.__with_libyaml__
        ours = cpu_ms(lambda: read_document(text, "stack.yaml"), runs)
        yaml.__with_libyaml__ = was
        theirs = cpu_ms(lambda loader=loader: yaml.load(text, loader), runs)
        yield row(f"with {name}", ours, "ms", workload, pyyaml=theirs, ratio=ours / theirs)


if __name__ == "__main__":
    harness.main(measure)
