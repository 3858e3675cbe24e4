"""The cases of both tables, and the outcomes that release 1.2 had."""

from functools import cache
from itertools import product
from pathlib import Path

from campaigns.update_table import services, stacks
from campaigns.update_table.world import ACTIONS, open_world

STATES = [*services.STATES, *stacks.STATES]
CASES = [*product(STATES, ACTIONS, ACTIONS)]
SAMPLE = CASES[::29]  # five cases of each state, each with another pair of actions
RECORD = Path(__file__).with_name("release_1_2.txt")
CHANGED = RECORD.with_name("changed.txt")
RECORDED_SEED = 1


async def run_case(case, seed=RECORDED_SEED):
    """Return the outcome of a case, and the rules that it violates."""
    state, *actions = case
    table = services if state in services.STATES else stacks
    async with open_world(
        seed, has_election="elect" in actions, workers=int("drain" in actions)
    ) as world:
        outcome = await table.run(world, state, actions)
    return outcome, world.violations


def read_table(path=RECORD):
    """Read the command's output. A line has a state, a first action, and the outcome for each
    second action, with "*" if it violates a rule."""
    rows = map(str.split, path.read_text().splitlines())
    return {
        (state, first, second): outcome
        for state, first, *outcomes in rows
        for second, outcome in zip(ACTIONS, outcomes, strict=True)
    }


@cache
def expected_outcomes():
    """Return the outcomes of 1.2 that violated no rule, with the explained changes."""
    expected = {case: one for case, one in read_table().items() if not one.endswith("*")}
    for line in CHANGED.read_text().splitlines():
        if line and not line.startswith("#"):
            state, outcome, *pairs = line.split()
            expected |= {(state, *pair.split("-")): outcome for pair in pairs}
    return expected
