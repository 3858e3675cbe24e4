"""Managers of two versions in one swarm: nothing is written that an older one cannot read."""

from __future__ import annotations

import pytest

from pyswarm._base.machine import Reason
from pyswarm.errors import FailedPrecondition
from pyswarm.model import Global, Role, Service, replace
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.requests import CreateService, UpdateNode
from support import stepped_cluster
from support.format_versions import SPEC, Versions, signals, versions as versions
from support.stepped_cluster import MANAGER_TOKEN, WORKER_TOKEN, SteppedCluster


def test_a_new_field_waits_for_the_last_manager(
    versions: Versions, monkeypatch: pytest.MonkeyPatch
) -> None:
    versions.old = {"m1", "m2", "m3", "w1"}
    with monkeypatch.context() as patched:
        patched.setattr(stepped_cluster, "FORMAT", FORMAT - 1)  # of the swarm that m1 makes
        cluster = SteppedCluster.formed(3, 1)
    for name in ("m2", "m3", "m1"):
        for asked in ("m2", "m3"):
            with pytest.raises(FailedPrecondition, match=r"ContainerSpec\.stop_signal"):
                cluster.ask(asked, CreateService(SPEC))
        versions.old.remove(name)
        cluster.crash(name)
        cluster.start(name)
        cluster.settle()
    cluster.ask("m2", CreateService(SPEC))
    cluster.settle()
    assert signals(cluster) == {"SIGINT"}
    cluster.check()


def test_leader_generated_writes_respect_the_swarm_format(versions: Versions) -> None:
    cluster = SteppedCluster.formed(1)
    store = cluster["m1"].store
    tx = store.begin(store.version + 1, cluster.now)
    tx.update(replace(store.swarm, format=FORMAT - 1), Reason("test"))
    store.install(tx)
    tx = store.begin(store.version + 1, cluster.now)
    service = tx.create(Service("s", SPEC), Reason("test"))
    assert service.spec.task.container.stop_signal == ""


def test_an_older_node_may_work_but_not_manage(versions: Versions) -> None:
    cluster = SteppedCluster.formed(1)
    versions.old = {"x", "w1"}
    cluster.add("x")
    cluster.ask_to_join("x", MANAGER_TOKEN, via="m1")
    cluster.wait_until(lambda: "x" in cluster.joins)
    error = cluster.joins["x"].error
    assert isinstance(error, FailedPrecondition)
    assert "an older version of pyswarm" in str(error)

    cluster.join("w1", WORKER_TOKEN)
    cluster.settle()
    node = cluster["m1"].store.node(cluster["w1"].node.node_id)
    assert node is not None
    spec = replace(node.spec, desired_role=Role.MANAGER)
    with pytest.raises(FailedPrecondition, match="an older version of pyswarm"):
        cluster.ask("m1", UpdateNode(node.id, node.version, spec))

    cluster.ask("m1", CreateService(replace(SPEC, mode=Global())))
    cluster.settle()
    assert signals(cluster) == {"SIGINT"}
    (saved,) = cluster["w1"].disk.tasks.values()
    assert saved.task.spec.container.stop_signal == ""
