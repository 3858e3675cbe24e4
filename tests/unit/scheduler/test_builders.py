"""A program runs a scheduler with the names of `pyswarm.scheduler` alone."""

import pytest

from pyswarm import InvalidArgument, service_spec
from pyswarm.scheduler import Scheduler, pending_task, ready_node


def test_pending_tasks_are_placed_by_their_service_on_ready_nodes():
    scheduler = Scheduler()
    scheduler.upsert_node(ready_node("small", cpus=1))
    scheduler.upsert_node(ready_node("large", cpus=4))
    web = service_spec("web", image="web", reserve_cpu=2)
    for slot in (1, 2, 3):
        scheduler.upsert_task(pending_task(web, slot))
    nodes = {one.new.id: one.new.node_id for one in scheduler.schedule(now=0)}
    assert nodes == {"web.1": "large", "web.2": "large", "web.3": ""}


def test_a_pending_task_needs_a_spec():
    with pytest.raises(InvalidArgument, match="service must be a ServiceSpec"):
        pending_task("web")
