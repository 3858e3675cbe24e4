"""Runs a history, and shrinks one that has a finding."""

import asyncio
import traceback

import attrs

from campaigns.judge.histories import Generator, Need
from campaigns.judge.standalone import Standalone
from campaigns.judge.swarm import Swarm

MODES = {"standalone": Standalone, "swarm": Swarm}


def history_of(mode, seed, filter=None):
    has_long_queue = seed % (3 if mode == "swarm" else 8) == 0  # they are slow to judge
    generator = Generator(seed, without=() if has_long_queue else ["flood"])
    if filter is None:
        return generator.history()
    generator.features |= {"filter", "per-zone"}
    return attrs.evolve(generator.history(), filter=filter)


def run(mode, history):
    """Return the judge. An exception is the finding ``error``."""
    player = MODES[mode](history)
    try:
        with asyncio.Runner(loop_factory=player.loop_factory) as runner:
            runner.run(player.play())
    except Exception as error:
        player.judge.found["error"] = f"{error!r:.200}\n{traceback.format_exc(-4)}"
    return player.judge


def shrink(mode, history, kind):
    def attempt(**changes):
        nonlocal history
        simpler = attrs.evolve(history, **changes)
        if simpler != history and kind in run(mode, simpler).found:
            history = simpler

    def drop_steps(*sizes):
        for size in sizes:
            for end in range(len(history.steps), 0, -size):
                attempt(steps=history.steps[: max(end - size, 0)] + history.steps[end:])

    def drop_setting(position, key):
        steps = list(history.steps)
        method, name, need, *copies = steps[position]
        steps[position] = method, name, attrs.evolve(need, **{key: getattr(Need(), key)}), *copies
        attempt(steps=tuple(steps))

    attempt(steps=tuple(step[:3] for step in history.steps))  # without copies of jobs
    drop_steps(16, 6, 2, 1)
    attempt(filter="")
    attempt(strategy="spread")
    for machine in history.machines:
        attempt(machines=tuple(other for other in history.machines if other != machine))
    for position, step in enumerate(history.steps):
        match step:
            case "create", _, need, *_:
                for key in need.settings():
                    drop_setting(position, key)
    drop_steps(1)
    return history
