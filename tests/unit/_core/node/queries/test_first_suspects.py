"""Clearing objects in steps, while they change, leaves the same suspects as reading them all."""

import random

import pytest

from pyswarm._base.machine import Reason
from pyswarm._core.node.queries.suspects import Suspects
from pyswarm._core.store import Store
from pyswarm.model import Resource, ResourceSpec, replace


@pytest.mark.seeds("seed", range(10), others=pytest.mark.release)
def test_clearing_objects_in_steps_misses_no_waiting_object(seed):
    rng, store = random.Random(seed), Store()

    def write(number):
        tx, id = store.begin(store.version + 1, 0.0), str(number)
        old, observed = store.get("resource", id), int(rng.random() < 0.15)
        new = old or Resource(id, ResourceSpec(id, f"kind{number % 10}"), generation=1)
        if old and rng.random() < 0.3:
            tx.delete("resource", id, Reason("test"))
        else:
            put = tx.update if old else tx.create
            put(replace(new, observed_generation=observed), Reason("test"))
        return store.install(tx)

    def waiting(suspects):
        return [one.id for one in suspects.objects() if not one.observed_generation]

    for number in range(40):
        write(number)
    suspects = Suspects(store)
    for _ in suspects.clear_first_objects():
        if rng.random() < 0.1:
            suspects.on_commit(write(rng.randrange(40)))
    assert len(suspects._ids["resource"]) < store.count("resource")
    assert waiting(suspects) == waiting(Suspects(store))
