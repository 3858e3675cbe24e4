"""On a real Docker swarm, waits end as on an embedded one, and no setting is silently dropped."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pyswarm import Blocked, Converged, Failed
from pyswarm.blocking import Cluster
from pyswarm.errors import (
    AlreadyExists,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    Unimplemented,
)
from pyswarm.model import IPAMConfig, IPAMOptions, ReplicatedJob, TaskState
from support.engines import IMAGE, PROFILE, EngineProcess, engine

pytestmark = pytest.mark.release

PATIENCE_S = 120
SLEEP: Any = {"image": IMAGE, "command": ["sleep", "600"], "stop_signal": "SIGKILL"}
FAIL: Any = {"image": IMAGE, "command": ["false"], "restart_delay": 0.1}
SHOW: Any = {**SLEEP, "command": ["sh", "-c", "env; echo END=; exec sleep 600"]}


@pytest.fixture(scope="module")
def dockerd() -> Iterator[EngineProcess]:
    with engine("docker", has_network=True) as one:
        body = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
        one.ask("POST", "/swarm/init", None, body)
        yield one
        one.ask("POST", "/swarm/leave", {"force": True})


@pytest.fixture
def swarm(dockerd: EngineProcess) -> Iterator[Cluster]:
    with Cluster.connect(dockerd.address, write=True) as cluster:
        yield cluster
        for service in cluster.services.list():
            service.remove()
        cluster.nodes.get("self").activate()


def until(condition: Any) -> Any:
    deadline = time.monotonic() + PATIENCE_S
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return result


def stack_file(folder: Path, service: dict[str, Any], **more: Any) -> Path:
    service = {"image": IMAGE, "command": "sleep 600", "stop_signal": "SIGKILL", **service}
    (folder / "stack.yml").write_text(json.dumps({"services": {"one": service}, **more}))
    return folder / "stack.yml"


def variables(task: Any) -> dict[str, str]:
    def read() -> dict[str, str] | None:
        found = dict(line.text.split("=", 1) for line in task.logs())
        return found if "END" in found else None

    return {name: value for name, value in until(read).items() if name.startswith("PYSWARM_")}


def failure(service: Any) -> Failed:
    """Wait for ``Failed``. A task that is about to fail may be seen running."""
    return until(
        lambda: (
            isinstance(outcome := service.wait_converged(timeout=PATIENCE_S, check=False), Failed)
            and outcome
        )
    )


# -- waits


@pytest.mark.parametrize(
    ("options", "is_warned"),
    [
        ({"mode": "replicated"}, False),
        ({"mode": "global"}, False),
        ({"mode": "replicated", "restart_window": "10m", "command": ["true"]}, False),
        ({"mode": "replicated-job"}, False),
        ({"mode": "global-job"}, True),
        ({"mode": ReplicatedJob(2, 4)}, True),
    ],
    ids=str,
)
def test_used_up_restart_attempts_end_a_wait(swarm: Cluster, options: Any, is_warned: bool) -> None:
    service = swarm.services.create("failing", **{**FAIL, **options}, restart_max_attempts=1)
    assert any("restart policy" in text for text in service.warnings) == is_warned
    assert "the restart policy does not replace it" in failure(service).reason
    assert len(service.tasks()) >= 2


@pytest.mark.parametrize("mode", ["replicated", "global", "replicated-job"])
@pytest.mark.parametrize("policy", [{"restart_max_attempts": 1}, {"restart_condition": "none"}])
def test_a_failed_service_converges_after_an_update(swarm: Cluster, mode: str, policy: Any) -> None:
    service = swarm.services.create("failing", **FAIL, **policy, mode=mode, stop_signal="SIGKILL")
    failure(service)
    service.update(command=["sleep", "0" if mode.endswith("job") else "600"])
    assert isinstance(service.wait_converged(timeout=PATIENCE_S), Converged)


def test_a_drain_that_uses_up_the_restart_attempts_ends_a_wait(swarm: Cluster) -> None:
    web = swarm.services.create("web", **SLEEP, restart_max_attempts=1)
    node = swarm.nodes.get("self")
    for _ in range(2):
        assert isinstance(web.wait_converged(timeout=PATIENCE_S), Converged)
        node.drain(wait=True, timeout=PATIENCE_S)
        node.activate()
        until(lambda: not any(task.state is TaskState.PENDING for task in web.tasks()))
    assert isinstance(web.wait_converged(timeout=PATIENCE_S, check=False), Failed)


def test_a_full_network_blocks_a_service(swarm: Cluster) -> None:
    swarm.networks.create("tiny", subnet="10.99.0.0/29")
    web = swarm.services.create("web", **SLEEP, networks=["tiny"], replicas=7)
    outcome = web.wait_converged(timeout=PATIENCE_S, check=False)
    assert isinstance(outcome, Blocked) and "no address" in outcome.reason


@pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
@pytest.mark.parametrize("state", [TaskState.COMPLETE, TaskState.RUNNING], ids=str)
def test_a_stack_with_a_job_is_removed(
    swarm: Cluster, tmp_path: Path, mode: str, state: TaskState
) -> None:
    command = "true" if state is TaskState.COMPLETE else "sleep 600"
    file = stack_file(tmp_path, {"command": command, "deploy": {"mode": mode}})
    stack = swarm.stacks.deploy("shop", file, resolve_image="never")
    until(lambda: [task.state for task in stack.tasks()] == [state])
    (task,) = stack.tasks()
    stack.remove(timeout=PATIENCE_S)
    assert swarm.stacks.list() == []
    assert not any(
        other.id == task.id and other.state is TaskState.RUNNING for other in swarm.tasks.list()
    )


def test_a_drain_names_the_job_that_it_waits_for(swarm: Cluster) -> None:
    job = swarm.services.create("job", **SLEEP, mode="replicated-job")
    until(lambda: [task.state for task in job.tasks()] == [TaskState.RUNNING])
    with pytest.raises(DeadlineExceeded, match="its part of a job"):
        swarm.nodes.get("self").drain(wait=True, timeout=5)


@pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
def test_a_job_has_an_outcome_but_cannot_be_cancelled(swarm: Cluster, mode: str) -> None:
    job = swarm.services.create("job", **SLEEP, mode=mode)
    assert job.outcome() is None
    with pytest.raises(Unimplemented, match="cannot cancel a job"):
        job.cancel()
    with pytest.raises(Unimplemented, match="would run job job again"):
        job.update(labels={"a": "b"})
    for setting in ({"remove_after": "1h"}, {"retry_exit_codes": []}, {"affects_health": False}):
        with pytest.raises(Unimplemented, match="does not have the setting"):
            job.update(**setting)
    done = swarm.services.create("done", image=IMAGE, command=["true"], mode=mode)
    assert len(until(done.outcome).tasks) == 1
    assert isinstance(done.wait_converged(timeout=0), Converged)
    bad = swarm.services.create("bad", **FAIL, mode=mode, restart_condition="none")
    assert isinstance(until(bad.outcome), Failed)


# -- settings


def test_settings_without_effect_are_refused(swarm: Cluster, tmp_path: Path) -> None:
    node = swarm.nodes.get("self")
    with pytest.raises(Unimplemented, match="no taints"):
        node.taint("gpu")
    with pytest.raises(Unimplemented, match=r"pyswarm\.drain\.order"):
        node.label(**{"pyswarm.drain.order": "start-first"})
    with pytest.raises(FailedPrecondition) as caught, node.maintenance():
        pass
    assert "activate()" in caught.value.hint
    node.drain(force=True)
    assert node.labels == {}
    with pytest.raises(Unimplemented, match="proxy_protocol"):
        swarm.services.create("web", **SLEEP, labels={"pyswarm.proxy_protocol": "v2"})
    with pytest.raises(InvalidArgument, match="did you mean"):
        swarm.services.create("web", **SLEEP, labels={"pyswarm.scheduling.prio": "1"})
    with pytest.raises(Unimplemented, match="probes"):
        swarm.stacks.deploy("shop", stack_file(tmp_path, {"healthcheck": {"test": ["TCP", "80"]}}))
    reserved = IPAMOptions(configs=(IPAMConfig("10.98.0.0/24", reserved={"a": "10.98.0.5"}),))
    with pytest.raises(Unimplemented, match="single addresses"):
        swarm.networks.create("reserved", ipam=reserved)
    assert swarm.services.list() == [] and swarm.stacks.list() == []


@pytest.mark.skipif(PROFILE == "next", reason="Docker 29 needs API 1.44")
def test_a_field_that_is_too_new_for_the_engine_is_refused(
    dockerd: EngineProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_API_VERSION", "1.40")
    with Cluster.connect(dockerd.address, write=True) as swarm:
        with pytest.raises(Unimplemented, match="no setting OomScoreAdj"):
            swarm.services.create("web", **SLEEP, oom_score_adj=5)
        with pytest.raises(Unimplemented, match="no jobs"):
            swarm.services.create("web", **SLEEP, mode="global-job")


def test_the_first_write_after_a_downgrade_of_the_engine_succeeds(swarm: Cluster) -> None:
    client = swarm._wrapped._backend.engine.client
    client._version, client._announced_version, client.api = "/v1.99", "1.99", (1, 99)
    network = swarm.networks.create("downgraded")
    assert network.name == "downgraded" and client.api < (1, 99)
    network.remove()


def test_an_unchanged_stack_with_a_subnet_has_no_warning(swarm: Cluster, tmp_path: Path) -> None:
    def warnings(**config: str) -> tuple[str, ...]:
        networks = {"default": {"ipam": {"config": [config]}}}
        file = stack_file(tmp_path, {}, networks=networks)
        return swarm.stacks.deploy("subnet", file, resolve_image="never").warnings

    assert warnings(subnet="10.77.0.0/24") == warnings(subnet="10.77.0.0/24") == ()
    changed = warnings(subnet="10.78.0.0/24")
    assert len(changed) == len(set(changed)) > 0
    swarm.stacks.get("subnet").remove()


def test_a_global_service_without_nodes_is_warned_about(swarm: Cluster) -> None:
    web = swarm.services.create("web", **SLEEP, mode="global", constraints=["node.labels.a==b"])
    assert "runs nowhere" in web.warnings[-1]


@pytest.mark.parametrize("network", ["host", "bridge"])
def test_the_networks_of_each_node_can_be_used(
    swarm: Cluster, tmp_path: Path, network: str
) -> None:
    web = swarm.services.apply("web", **SLEEP, networks=[network])
    assert isinstance(web.wait_converged(timeout=PATIENCE_S), Converged)
    assert swarm.services.apply("web", **SLEEP, networks=[network]).version == web.version
    outside = {"outside": {"external": True, "name": network}}
    file = stack_file(tmp_path, {"networks": ["outside"]}, networks=outside)
    stack = swarm.stacks.deploy("shop", file, resolve_image="never")
    assert stack.wait_converged(timeout=PATIENCE_S).is_converged
    assert not swarm.stacks.diff("shop", file, resolve_image="never")
    stack.remove(timeout=PATIENCE_S)


def test_apply_keeps_the_replicas_of_an_autoscaler(swarm: Cluster) -> None:
    web = swarm.services.apply("web", **SLEEP)
    with swarm.autoscale(web, rule=lambda load: 2, max=2, every=0.1):
        until(lambda: web.refresh().spec.mode.replicas == 2)
    web = swarm.services.apply("web", **SLEEP, labels={"a": "b"})
    assert (web.spec.mode.replicas, web.spec.labels) == (2, {"a": "b"})
    assert swarm.services.apply("web", **SLEEP).spec.mode.replicas == 2
    assert swarm.services.apply("web", **SLEEP, replicas=1).spec.mode.replicas == 1


def test_the_name_of_a_rotated_secret_is_taken(swarm: Cluster) -> None:
    swarm.secrets.create("rotated", "1")
    swarm.secrets.rotate("rotated", "2")
    with pytest.raises(AlreadyExists, match="was rotated to rotated_v2"):
        swarm.secrets.create("rotated", "3")


# -- variables


def test_tasks_get_the_variables_that_templates_can_supply(swarm: Cluster) -> None:
    swarm.secrets.create("key", "s3cret")
    options = {
        **SHOW,
        "secrets": ["key"],
        "mounts": ["data:/scratch"],
        "ports": ["8080:80@host"],
        "env": {"PYSWARM_NODE_HOSTNAME": "mine"},
    }
    web = swarm.services.apply("web", **options)
    web.wait_converged(timeout=PATIENCE_S)
    (task,) = web.running()
    assert variables(task) == {
        "PYSWARM_TASK_ID": task.id,
        "PYSWARM_TASK_NAME": task.name,
        "PYSWARM_TASK_SLOT": "1",
        "PYSWARM_SERVICE_ID": web.id,
        "PYSWARM_SERVICE_NAME": "web",
        "PYSWARM_NODE_ID": task.node_id,
        "PYSWARM_NODE_HOSTNAME": "mine",
        "PYSWARM_SECRETS_DIR": "/run/secrets",
        "PYSWARM_MOUNT_1": "/scratch",
        "PYSWARM_PORT_80_TCP": "80",
    }
    assert web.spec.task.container.env == ("PYSWARM_NODE_HOSTNAME=mine",)
    assert swarm.services.apply("web", **options).version == web.refresh().version
    web.update(env={}, secrets=[])
    web.wait_converged(timeout=PATIENCE_S)
    found = variables(*web.running())
    assert found["PYSWARM_NODE_HOSTNAME"] == swarm.nodes.get("self").hostname
    assert "PYSWARM_SECRETS_DIR" not in found


def test_an_existing_service_gets_the_variables_only_when_it_restarts_anyway(
    swarm: Cluster, dockerd: EngineProcess
) -> None:
    container = {"Image": IMAGE, "Command": SHOW["command"], "StopSignal": "SIGKILL"}
    body = {"Name": "old", "TaskTemplate": {"ContainerSpec": container}}
    dockerd.ask("POST", "/services/create", None, body)
    old = swarm.services.get("old")
    (first,) = old.wait_converged(timeout=PATIENCE_S).tasks
    swarm.services.apply("old", **SHOW, labels={"a": "b"})
    old.update(constraint_add=["node.role==manager"])
    old.scale(2)
    assert first.id in [task.id for task in old.wait_converged(timeout=PATIENCE_S).tasks]
    assert [variables(task) for task in old.running()] == [{}, {}]
    old.update(force=True)
    old.wait_converged(timeout=PATIENCE_S)
    assert {variables(task)["PYSWARM_TASK_SLOT"] for task in old.running()} == {"1", "2"}


def test_undoing_a_paused_update_leaves_the_tasks_that_it_has_not_reached(
    swarm: Cluster, dockerd: EngineProcess
) -> None:
    container = {"Image": IMAGE, "Command": SHOW["command"], "StopSignal": "SIGKILL"}
    restart = {"Condition": "any", "Delay": 3600 * 10**9, "MaxAttempts": 0}
    task = {"ContainerSpec": container, "RestartPolicy": restart}
    body = {"TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 2}}}
    dockerd.ask("POST", "/services/create", None, {"Name": "old", **body})
    old = swarm.services.get("old")
    old.wait_converged(timeout=PATIENCE_S)
    old.update(command=["missing"], update_parallelism=1, update_delay=2, update_monitor=1)
    until(lambda: "paused" in str(dockerd.ask("GET", "/services/old")))
    # Docker can blame the next update for a replacement whose preparation that update interrupts.
    until(lambda: any(str(task.state) == "ready" for task in old.tasks()))
    (spared,) = old.running()
    old.update(command=SHOW["command"], update_delay=0)
    assert spared.id in [task.id for task in old.wait_converged(timeout=PATIENCE_S).tasks]
