"""The commands that change a swarm, against daemons in this process."""

from __future__ import annotations

import io
import json
import os
from base64 import b64encode
from contextlib import redirect_stdout
from pathlib import Path

import attrs
import pytest
import trio

from pyswarm import CallableExecutor, Cluster, LeaseLost, MemoryNetwork
from pyswarm._api.daemon import HostConfig
from pyswarm._api.daemon.process import DaemonConfig, run_daemon
from pyswarm.cli.commands import pyswarm
from support.commands import daemons, data, home as home, run
from support.swarms import until

pytestmark = pytest.mark.long

FAST = "--update-monitor 10ms --rollback-monitor 10ms"


async def completed(line: str) -> list[str]:
    words = {"COMP_WORDS": f"pyswarm {line}", "COMP_CWORD": str(len(line.split(" ")))}
    done = await run("", env={"_PYSWARM_COMPLETE": "bash_complete", **words})
    return [one.partition(",")[2] for one in done.stdout.split()]


async def test_ps_lists_the_tasks_of_a_job_that_have_not_ended() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        await run("service create -d --name queue --mode replicated-job --replicas 2 sleeps")
        for command in ("ps", "service ps queue"):
            assert [task["name"] for task in await data(command)] == ["queue.0", "queue.1"]


async def test_nodes_join_move_tasks_and_leave() -> None:
    assert "run `pyswarm daemon`" in (await run("ls", 1)).stderr
    async with daemons("pyswarm", "b"):
        outside = (await run("ls", 1)).stderr
        assert '"pyswarm swarm init"' in outside and "docker" not in outside
        swarm = await data("swarm init")
        assert "docker" not in (await run("swarm init", 1)).stderr
        await run(f"service create --name web --replicas 2 {FAST} sleeps")
        await run(f"swarm --on b join --token {swarm['token']} {swarm['addr']}")
        assert "b is a worker" in (await run("--on b status --check")).stdout
        assert await completed("service scale w") == ["web"]
        assert await completed("node drain ") == ["b", "pyswarm"]
        assert await completed("node drain --on b ") == []

        assert "web: 1/1 moved" in (await run("rebalance")).stderr
        lost = (await run("whatif --lose pyswarm")).stdout
        assert "nothing would start" in lost and lost.count("start") == 1
        assert (await data("whatif --lose pyswarm"))["start"] == []
        assert "web: 1/1 moved" in (await run("node drain b")).stderr
        assert {task["node"] for task in await data("ps")} == {"pyswarm"}
        assert "is drained, but web is blocked" in (await run("node drain self", 1)).stderr
        await run("node activate self b")
        await run("node label b zone=east old=1")
        await run("node label b --rm old")
        assert (await data("node ls"))[0]["labels"] == {"zone": "east"}
        await run("node promote b")
        assert (await data("node inspect b"))[0]["spec"]["desired_role"] == "manager"
        await run("node demote b")

        async def is_worker() -> bool:
            return (await data("node ls"))[0]["role"] == "worker"

        await until(is_worker)
        await run("swarm leave --on b --force")
        await run("node rm --force b")
        assert [one["hostname"] for one in await data("node ls")] == ["pyswarm"]


async def test_a_service_is_broken_explained_and_rolled_back() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        await run("secret create key -", input=b"\xff")
        await run("config create -l a=b conf -", input="text")
        assert (await data("config ls"))[0]["labels"] == {"a": "b"}
        await run(f"service create --name web --secret key {FAST} sleeps")
        await run("secret rm key", 1)
        await run("service scale web=2")
        await run("status --check")

        broken = (await run("service update --image crashes --update-monitor 1m web", 1)).stderr
        assert "/2 update paused" in broken
        assert "web: | no database\\x1b[2J\n" in broken and "web: next attempt in " in broken
        cause, output, *rest = (await run("explain web")).stdout.splitlines()
        assert "failed on pyswarm: the program ended with exit code 1" in cause
        assert output == "  | no database\\x1b[2J"
        assert " of the service" not in "".join(rest)
        assert "1 task of the service" in (await run("explain --rank web")).stdout
        await run("status --check", 1)
        await run("service rollback web")
        (web,) = await data("service inspect web")
        assert web["spec"]["task"]["container"]["image"] == "sleeps"

        big = await run("service create --json --name big --reserve-memory 900G sleeps", 1)
        *_, failure = map(json.loads, big.stderr.splitlines())
        assert failure["error"]["details"]["services"] == {"big": "blocked"}
        await run("service create --name job --mode replicated-job --replicas 2 greets")
        listed = (await run("ls")).stdout
        assert "needs 900 GiB" in listed and "2/2 completed" in listed
        await run("service rm web big job")
        await run("secret rm key")
        assert (await data("ls"), await data("secret ls")) == ([], [])
        assert (await run("run --image greets x")).stdout == "hello\n"
        assert "no database\x1b" in (await run("run --image crashes x", 1)).output


@attrs.frozen
class Database:
    version: str


async def test_an_operator_lists_and_releases_a_lock(tmp_path: Path) -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        async with Cluster.connect(tmp_path / "pyswarm" / "control.sock") as cluster:
            with pytest.raises(LeaseLost, match="an operator has released it"):
                async with cluster.lock("migrate", ttl=600, limit=2) as lease:
                    row = (await run("lock ls")).stdout.splitlines()[1].split()
                    assert row[:6] == ["migrate", "held", "pyswarm", str(os.getpid()), "2", "600s"]
                    assert (await data("lock ls migrate"))[0]["token"] == lease.token
                    assert (await run("lock release migrate")).stdout == "migrate: released\n"
        assert "nobody holds" in (await run("lock release migrate", 1)).stderr


async def test_stack_object_and_event_commands(tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    async with daemons("pyswarm"):
        await run("swarm init")
        assert "no compose.yaml" in (await run("stack deploy shop", 2)).stderr
        for replicas in (1, 2):
            file.write_text(
                f"services: {{web: {{image: sleeps, deploy: {{replicas: {replicas}}}}}}}"
            )
            await run("stack deploy -d shop")
        (other := tmp_path / "stack.yml").write_text(file.read_text())
        assert "choose one with -c" in (await run("stack deploy shop", 2)).stderr
        other.unlink()
        (variables := tmp_path / "vars").write_text("A=1\t# note")
        assert "read A differently" in (await run(f"stack config --env-file {variables}", 1)).stderr
        assert "shop_web: 1/1 running" in (await run("stack rollback shop")).stderr
        assert "pyswarm stack diff -c compose.yaml" in (await run("plan compose.yaml", 1)).stderr

        path = tmp_path / "pyswarm" / "control.sock"
        async with Cluster.connect(path) as cluster, cluster.events() as events:
            await cluster.objects(Database).create("orders", Database("16"))
            position = (await anext(events)).position
        assert (await run("objects")).stdout.splitlines()[1].split() == ["Database", "orders", "1"]
        assert (await data("objects Database orders"))["spec"] == {"version": "16"}

        await run("service scale -d shop_web=3")
        line = await trio.to_thread.run_sync(first_event, f"--after {position} -f type=service")
        assert line.endswith("shop_web was scaled from 1 to 3 replicas\n")


class OneLine(io.StringIO):
    """A terminal whose user presses Ctrl-C after the first line."""

    def write(self, text: str) -> int:
        written = super().write(text)
        if text.endswith("\n"):
            raise KeyboardInterrupt
        return written


def first_event(options: str) -> str:
    with redirect_stdout(OneLine()) as output, pytest.raises(SystemExit):
        pyswarm(["events", *options.split()])
    return output.getvalue()


async def test_commands_find_a_custom_socket_through_the_state_directory(tmp_path: Path) -> None:
    host = HostConfig(state_dir="state", executor=CallableExecutor, network=MemoryNetwork())
    config = DaemonConfig(host=host, control=tmp_path / "elsewhere.sock")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_daemon, config, Cluster)
        await until(trio.Path("state/control-address").exists)
        await run("swarm init --on state")
        nursery.cancel_scope.cancel()


async def test_a_locked_manager_is_unlocked() -> None:
    async with daemons("pyswarm"):
        key = (await data("swarm init --autolock"))["unlock_key"]
    async with daemons("pyswarm"):
        assert '"pyswarm swarm unlock"' in (await run("status", 1)).stderr
        await run("swarm unlock", 1, input="wrong\n")
        await run("swarm unlock", input=f"{key}\r\n")


async def test_a_command_with_several_names_continues_after_a_wrong_one() -> None:
    Path("stack.yml").write_text("services: {web: {image: sleeps}}")
    async with daemons("pyswarm"):
        await run("swarm init")
        await run("stack deploy -d -c stack.yml a")
        await run("service create -d --name a sleeps")
        await run("network create a")
        for kind in ("secret", "config"):
            await run(f"{kind} create a -", input="data")
        assert (await run("service scale -d no-x=2 a=2", 1)).stdout == "a: scaled\n"
        assert (await run("node pause no-x self", 1)).stdout == "pyswarm: paused\n"
        for line in ("ps no-x a", "node ps no-x self"):
            assert "a.2" in (await run(line, 1)).stdout
        assert len(json.loads((await run("node inspect no-x self", 1)).stdout)) == 1
        for kind in ("service", "network", "secret", "config"):
            done = await run(f"{kind} inspect no-x a no-y", 1)
            assert len(json.loads(done.stdout)) == 1
            assert done.stderr.count("Error: ") == 2
        for kind in ("service", "network", "secret", "config", "stack"):
            done = await run(f"{kind} rm --json no-x a", 1)
            assert json.loads(done.stdout) == {"removed": ["a"]}
            assert json.loads(done.stderr)["error"]["code"] == "not_found"
            assert (await run(f"{kind} rm a no-x", 1)).stdout == ""


async def test_commands_report_why_a_service_serves_nobody() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        cause = "no node meets its constraints: node.labels.edge==yes"
        line = "service create --name edge --mode global --constraint node.labels.edge==yes sleeps"
        assert f"edge: 0/0 {cause}" in (await run(line)).stderr
        assert f"  edge: {cause}; " in (await run("status --check", 1)).stdout
        assert cause in (await run("explain edge")).stdout
        await run("service create -d --name slow --ready tcp:1 sleeps")

        async def is_explained() -> bool:
            return "slow.1 is starting on pyswarm: waits for" in (await run("status")).stdout

        await until(is_explained, 10)


async def test_swarm_update_accepts_the_special_values_that_docker_accepts() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        await run("swarm update --dispatcher-heartbeat 0s --task-history-limit -1")
        assert "64 bits" in (await run(f"swarm update --task-history-limit {10**20}", 1)).stderr


async def test_swarm_update_sets_the_quota_of_the_state() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        assert "without a unit" in (await run("swarm update --state-quota 512", 1)).stderr
        await run("swarm update --state-quota 1MiB")
        refused = await run("service create --detach --name web --replicas 2000 host true", 1)
        assert "of its quota of 1.0 MiB" in refused.stderr


async def test_a_backup_into_an_impossible_directory_names_the_path() -> None:
    Path("file").touch()
    async with daemons("pyswarm"):
        await run("swarm init")
        assert "file/copy: Not a directory" in (await run("backup pyswarm file/copy", 1)).stderr


@pytest.mark.parametrize(
    ("line", "code", "kind"),
    [
        ("ls", 1, "unavailable"),
        ("ls --on ''", 2, "invalid_argument"),
        ("ls --colour", 2, "invalid_argument"),
        ("service scale web", 2, "invalid_argument"),
        ("service scale a=1 b=-1", 2, "invalid_argument"),
        ("swarm update --dispatcher-heartbeat 1ns", 2, "invalid_argument"),
        ("swarm update --dispatcher-heartbeat 9999999h", 2, "invalid_argument"),
        ("stack config -c missing.yml", 1, "invalid_argument"),
    ],
)
async def test_errors_are_printed_as_json_when_requested(line: str, code: int, kind: str) -> None:
    done = await run(f"{line} --json", code)
    assert (done.stdout, json.loads(done.stderr)["error"]["code"]) == ("", kind)


async def test_tasks_get_the_credentials_of_docker_login(tmp_path: Path, monkeypatch) -> None:
    def log_in(password: str) -> None:
        auth = b64encode(f"deploy:{password}".encode()).decode()
        Path("config.json").write_text(json.dumps({"auths": {"127.0.0.1:9": {"auth": auth}}}))

    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    image, flag = "127.0.0.1:9/private", "--with-registry-auth"
    async with daemons("pyswarm"):
        await run("swarm init")
        done = await run(f"run {flag} --image {image} x")
        assert done.stdout == "anonymous\n" and "`docker login` stores them" in done.stderr
        assert "needs --image" in (await run(f"run {flag} x", 2)).stderr
        log_in("first")
        assert (await run(f"run {flag} --image {image} x")).stdout == "first\n"
        await run(f"service create --name job --mode replicated-job {flag} {image}")
        assert "first" in (await run("service logs job")).stdout
        log_in("second")
        await run(f"service update --force {flag} job")
        assert "second" in (await run("service logs job")).stdout


async def test_a_service_needs_no_name() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        name, _, result = (await run("service create -d --replicas 0 sleeps")).stdout.partition(":")
        assert result == " created\n"
        await run(f"service rm {name}")


async def test_the_results_of_a_job_are_printed() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        await run("service create --mode replicated-job --name job --result-limit 1k greets")
        assert (await run("service results job")).stdout == "0: None\n"
        printed = json.loads((await run("service results --json job")).stdout)
        assert printed["results"] == [{"index": 0, "result": None}]
        await run("service create --mode replicated-job --name plain greets")
        assert "keeps no results" in (await run("service results plain", 1)).stderr


async def test_a_job_is_asked_for_its_outcome_suspended_and_cancelled() -> None:
    async with daemons("pyswarm"):
        await run("swarm init")
        create = "service create --mode replicated-job --no-affects-health --remove-after 1h"
        await run(f"{create} --name done --retry-exit-codes 75,76 greets")
        assert (await run("service outcome done")).stdout == "done: converged: 1 of 1 tasks\n"
        assert (await run("service cancel done")).stdout == "done: no run to cancel\n"
        for options in ("--force", "--rollback --force", "--rollback --label-add a=b"):
            await run(f"service update {options} done")
        assert (await data("service inspect done"))[0]["job_status"]["iteration"] == 2
        await run(f"{create} --name bad --restart-condition none missing", 1)
        assert "bad: failed: " in (await run("service outcome bad", 1)).stdout
        assert "degraded" not in (await run("status --check")).stdout
        assert "75,137" in (await run(f"{create} --retry-exit-codes often greets", 1)).stderr

        await run(f"{create} --detach --name slow --replicas 2 --max-concurrent 1 sleeps")
        assert "slow: in progress: 0 of 2" in (await run("service outcome slow", 3)).stdout
        suspended = await run("service update --max-concurrent 0 slow")
        assert suspended.stdout == "slow: suspended\n"
        assert (await data("service cancel slow"))["services"][0]["outcome"] == "cancelled"
        assert "cancelled, 0/2 completed" in (await run("ls")).stdout
        assert "the job was cancelled" in (await run("explain slow")).stdout
        assert "slow: cancelled: 0 of 2" in (await run("service outcome slow", 1)).stdout
