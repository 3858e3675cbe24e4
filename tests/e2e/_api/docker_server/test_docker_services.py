"""The docker CLI's streams and stacks against one daemon: progress, logs, events, Ctrl-C."""

from __future__ import annotations

import re
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyswarm._api.sdk.backends.docker.engine import SwarmEngine
from pyswarm.blocking import Cluster
from pyswarm.errors import Unimplemented
from support.docker_cli import HAS_CLI, NEEDS_CLI, PATIENCE_S, Cli, opened
from support.sample_stacks import WORDPRESS

pytestmark = [pytest.mark.long, pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI)]

QUICK = "--update-monitor 2s --update-delay 0s --stop-grace-period 1s"
"""The CLI misses the end of an update that finishes, monitoring included, before its first poll."""
CONVERGED = re.compile(r"verify: Service( web)? converged$")  # older CLIs name no service


@pytest.fixture(scope="module")
def cli() -> Iterator[Cli]:
    with opened() as found:
        found("n2", "swarm init --listen-addr 127.0.0.2:0 --advertise-addr 127.0.0.2")
        yield found


def connections(path: Path) -> int:
    """Return the number of open connections on a daemon's socket."""
    lines = Path("/proc/net/unix").read_text().splitlines()
    return sum(1 for line in lines if line.endswith(str(path))) - 1


def test_create_and_update_show_their_progress_and_end(cli: Cli) -> None:
    shown = cli("n2", f"service create --name web --replicas 2 {QUICK} busybox sleep 100000")
    assert "overall progress: 2 out of 2 tasks" in shown
    assert shown.endswith("converged")
    shown = cli("n2", "service update --env-add A=1 web")
    assert "overall progress: 2 out of 2 tasks" in shown
    assert CONVERGED.search(shown)
    assert CONVERGED.search(cli("n2", "service rollback web"))
    assert CONVERGED.search(cli("n2", "service scale web=3"))
    job = cli("n2", "service create --name job --mode replicated-job --replicas 2 busybox true")
    assert job.endswith("job complete")
    cli("n2", "service rm web job")


def test_a_job_runs_again_only_if_it_is_forced(cli: Cli) -> None:
    run = "service inspect -f {{.JobStatus.JobIteration.Index}} once"
    cli("n2", "service create --name once --mode replicated-job --replicas 2 busybox true")
    first = cli("n2", run)
    for command in ("update --label-add a=b once", "rollback -d once", "scale once=1"):
        cli("n2", f"service {command}")
    assert cli("n2", run) == first
    cli("n2", "service update --force once")
    assert cli("n2", run) != first
    cli("n2", "service rm once")


def test_a_docker_swarm_is_not_asked_to_repeat_a_job_by_accident(cli: Cli, monkeypatch) -> None:
    async def is_pyswarm(engine: SwarmEngine) -> bool:
        return False

    monkeypatch.setattr(SwarmEngine, "is_pyswarm", is_pyswarm)
    with Cluster.connect(f"unix://{cli.daemons.socket('n2')}", write=True) as swarm:
        options = {"image": "busybox", "command": "true", "mode": "replicated-job"}
        job = swarm.services.create("on-docker", **options)
        assert swarm.services.apply("on-docker", **options).spec_version == job.spec_version
        for change in (lambda: job.update(labels={"a": "b"}), lambda: job.scale(2)):
            with pytest.raises(Unimplemented, match="would run job on-docker again"):
                change()
        job.update(force=True)
        job.update(args=["other"])
        with pytest.raises(Unimplemented, match="cannot suspend a job without replicas"):
            job.update(replicas=0, max_concurrent=0)
    cli("n2", "service rm on-docker")


def test_a_job_without_replicas_runs_when_it_is_scaled_up_unless_it_is_suspended(cli: Cli) -> None:
    mode = "service inspect -f '{{json .Spec.Mode.ReplicatedJob}}' later"
    create = "service create -d --name later --mode replicated-job"
    cli("n2", f"{create} --replicas 0 busybox true")
    scaled = cli.try_("n2", "service scale later=2")
    assert scaled.stdout.strip().endswith("job complete")
    cli("n2", "service rm later")
    cli("n2", f"{create} --replicas 2 --max-concurrent 0 busybox true")
    for count in (0, 3):
        cli("n2", f"service scale -d later={count}")
    assert cli("n2", mode) == '{"MaxConcurrent":0,"TotalCompletions":3}'
    cli("n2", "service rm later")


def test_interrupted_streams_leave_nothing_behind(cli: Cli) -> None:
    path = cli.daemons.socket("n2")
    line = "service create -d --name talk busybox sh -c 'while echo hello; do sleep 0.1; done'"
    cli("n2", line)
    cli.until("n2", "service logs --tail 1 --raw talk", lambda text: "hello" in text)
    streams = [
        cli.start("n2", "service", "logs", "-f", "--raw", "talk"),
        cli.start("n2", "events", "--since", "1h"),
        cli.start("n2", "service", "update", "--image", "nosuch", "--no-resolve-image", "talk"),
    ]
    for stream in streams[:2]:
        assert stream.stdout is not None
        assert stream.stdout.readline()
    for stream in streams:
        stream.send_signal(signal.SIGINT)
    for stream in streams:
        stream.communicate(timeout=PATIENCE_S)
    deadline = time.monotonic() + PATIENCE_S
    while connections(path):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    cli("n2", "service rm talk")


def test_docker_events_replays_past_events(cli: Cli) -> None:
    cli("n2", "network create -d overlay watched")
    cli("n2", "network rm watched")
    line = "events --since 1h --until 0s --filter network=watched --format '{{.Action}}'"
    shown = cli.until("n2", line, lambda text: "remove" in text).split()
    assert (shown[0], shown[-1]) == ("create", "remove")


def test_docker_stack_deploys_updates_and_removes_a_stack(cli: Cli) -> None:
    (cli.folder / "wordpress.yml").write_text(WORDPRESS)
    for name in ("db_password", "db_root_password"):
        (cli.folder / f"{name}.txt").write_text("secret")
    shown = cli("n2", "stack deploy --resolve-image never -c wordpress.yml wp")
    assert "Creating service wp_db" in shown
    assert "Creating secret wp_db_root_password" in shown
    replicas = "stack services wp --format '{{.Name}} {{.Replicas}} {{.Ports}}'"
    wanted = ["wp_db 1/1", "wp_wordpress 1/1 *:8000->80/tcp"]
    cli.until("n2", replicas, lambda text: [one.strip() for one in text.splitlines()] == wanted)
    assert "wp_db.1" in cli("n2", "stack ps wp")
    assert cli("n2", "stack ls --format '{{.Name}} {{.Services}}'") == "wp 2"
    assert cli("n2", "volume ls -q") == "wp_db_data"
    again = cli("n2", "stack deploy --resolve-image never -c wordpress.yml wp")
    assert "Updating service wp_db" in again
    gone = cli("n2", "stack rm wp")
    assert "Removing service wp_wordpress" in gone
    assert "Removing network wp_default" in gone
    assert cli("n2", "stack ls --format '{{.Name}}'") == ""


def test_container_commands_work_on_tasks(cli: Cli) -> None:
    trap = "trap 'echo hung up' HUP; echo begun; while :; do sleep 0.05; done"
    cli("n2", f'service create -d --name boxed --restart-condition none busybox sh -c "{trap}"')
    id = cli.until("n2", "ps -q --filter name=boxed.1", bool)
    cli.until("n2", f"logs {id}", lambda text: text == "begun")
    # One signal is enough, because "begun" shows that the shell has installed its trap.
    assert cli("n2", f"kill -s HUP {id}") == id
    cli.until("n2", f"logs {id}", lambda text: "hung up" in text)
    waiting = cli.start("n2", "wait", id)
    assert cli("n2", f"stop -t 10 {id}") == id
    assert waiting.communicate(timeout=PATIENCE_S)[0].strip() == "143"
    state = f"inspect {id} --format '{{{{.State.Status}}}} {{{{.State.ExitCode}}}}'"
    cli.until("n2", state, lambda text: text == "exited 143")
    assert "Exited (143)" in cli("n2", "ps -a --filter name=boxed --format '{{.Status}}'")
    cli("n2", f"rm {id}")
    assert cli("n2", "ps -aq --filter name=boxed") == ""
    cli("n2", "service rm boxed")
    assert cli("n2", "volume create kept") == "kept"
    cli("n2", "volume rm kept")
    assert "Local Volumes" in cli("n2", "system df")
    assert "mysql" in cli("n2", "images --format '{{.Repository}}'")


def test_an_update_pauses_until_its_label_is_removed(cli: Cli) -> None:
    label = "pyswarm.update.pause-after"
    create = f"service create --name slow --replicas 3 --label {label}=1 {QUICK}"
    cli("n2", f"{create} busybox sleep 100000")
    done = cli.try_("n2", "service update --env-add A=1 slow")
    assert "update paused after 1 of 3 slots, to be resumed or rolled back" in done.stderr
    assert cli("n2", f"service update --label-rm {label} slow").endswith("converged")
    assert cli("n2", "service rollback slow").endswith("converged")
    env = cli("n2", "service inspect slow --format '{{.Spec.TaskTemplate.ContainerSpec.Env}}'")
    assert env == "[]"


def test_a_label_puts_a_job_on_a_schedule(cli: Cli) -> None:
    label = "--label pyswarm.schedule='{}'"
    create = "service create --detach --mode replicated-job --name report {} busybox true"
    done = cli.try_("n2", create.format(label.format("0 25 * * *")))
    assert "schedule '0 25 * * *': '25' is not an hour" in done.stderr
    cli("n2", create.format(label.format("0 3 1 1 *")))
    assert cli("n2", "service ps --quiet report") == ""
    cli("n2", "service update --detach --force report")
    cli.until("n2", "service ps report --format '{{.CurrentState}}'", lambda it: "Complete" in it)
    (Path(cli.folder) / "nightly.yml").write_text(NIGHTLY)
    cli("n2", "stack deploy --detach -c nightly.yml nightly")
    labels = cli("n2", "service inspect nightly_backup --format '{{json .Spec.Labels}}'")
    assert '"pyswarm.schedule":"30 2 * * *"' in labels
    assert cli("n2", "service ps --quiet nightly_backup") == ""


NIGHTLY = """
services:
  backup:
    image: busybox
    command: "true"
    deploy:
      mode: replicated-job
      labels:
        pyswarm.schedule: "30 2 * * *"
        pyswarm.schedule.timezone: Europe/Berlin
"""


def test_create_and_update_warn_of_settings_without_effect(cli: Cli) -> None:
    preference = "--placement-pref spread=node.hostname"
    for line in (
        f"service create -d --no-resolve-image --name odd --replicas 0 {preference} busybox true",
        "service update -d --label-add a=b odd",
    ):
        assert cli.try_("n2", line).stderr.count("preference 'node.hostname' is ignored") == 1
    cli("n2", "service rm odd")
