"""Credentials and grants need format 6, on managers and on the nodes of tasks."""

import pytest

from pyswarm.errors import FailedPrecondition
from pyswarm.model import service_spec
from pyswarm.model.format_gates import GRANTS_FORMAT
from pyswarm.model.requests import CreateCredential, CreateService
from support import stepped_cluster
from support.format_versions import Versions
from support.stepped_cluster import SteppedCluster

SERVICE = CreateService(service_spec("web", grants="monitor", constraints=["node.role==worker"]))


@pytest.fixture
def versions(monkeypatch):
    made = Versions(GRANTS_FORMAT - 1)
    monkeypatch.setattr(stepped_cluster, "description", made.describe)
    return made


def upgrade(cluster, versions, name):
    versions.old.remove(name)
    cluster.crash(name)
    cluster.start(name)
    cluster.settle()


@pytest.mark.parametrize("body", [CreateCredential("reports"), SERVICE])
def test_they_wait_for_the_last_older_manager(versions, monkeypatch, body):
    monkeypatch.setattr(stepped_cluster, "FORMAT", versions.old_format)
    versions.old = {"m1", "m2", "m3"}
    cluster = SteppedCluster.formed(3)
    for name in ("m1", "m2", "m3"):
        with pytest.raises(FailedPrecondition, match="not known to all managers"):
            cluster.ask("m1", body)
        upgrade(cluster, versions, name)
    cluster.ask("m1", body)
    cluster.settle()
    assert min(manager.store.swarm.format for manager in cluster.managers()) >= GRANTS_FORMAT


def test_a_task_with_grants_waits_for_a_node_that_can_give_it_a_credential(versions):
    versions.old = {"w1"}
    cluster = SteppedCluster.formed(1, 1)
    cluster.ask("m1", SERVICE)
    cluster.settle()
    (manager,) = cluster.managers()
    assert [task.node_id for task in manager.store.tasks()] == [""]
    upgrade(cluster, versions, "w1")
    assert all(task.node_id for task in manager.store.tasks())
