"""``env_secrets`` gives a task a secret as a variable, and shows its value nowhere else."""

from __future__ import annotations

import json
import logging

import pytest
import trio

from pyswarm import ChangeService, Cluster, Failed
from pyswarm._api.web.details import service_details
from pyswarm.compose import export_stack
from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.model import service_spec
from pyswarm.model.rules.differences import differences
from pyswarm.testing import LocalSwarm

VALUE = "tulip-{{.Task.ID}}-$HOME"


@pytest.fixture
def seen() -> list:
    """The contexts of the tasks that have started."""
    return []


@pytest.fixture
def swarm(seen) -> LocalSwarm:
    async def app(task) -> None:
        seen.append(task)
        await trio.sleep_forever()

    return LocalSwarm(1, 0, images={"app": app}, virtual_time=True)


async def test_a_rotation_updates_the_variable_and_apply_does_not_undo_it(swarm, seen) -> None:
    async with swarm:
        cluster, options = swarm["node-1"], {"image": "app", "env_secrets": {"TOKEN": "token"}}
        await cluster.secrets.create("token", VALUE)
        web = await cluster.services.create("web", **options)
        await web.wait_converged()
        await cluster.secrets.rotate("token", "second")
        await (await cluster.services.apply("web", **options)).wait_converged()
        assert [task.env["TOKEN"] for task in seen] == [VALUE, "second"]
        assert not seen[0].files
        await web.refresh()
        assert "token_v2 as $TOKEN" in str(*differences(web.previous_spec, web.spec))
        (secret,) = await cluster.secrets.list()
        with pytest.raises(InvalidArgument, match="in use"):
            await secret.remove()


async def test_a_rotated_secret_or_config_is_removed_by_its_first_name(swarm, seen) -> None:
    async with swarm:
        cluster = swarm["node-1"]
        await cluster.secrets.create("token", VALUE)
        await cluster.configs.create("motd", "1")
        files = {"secrets": ["token", "source=token,target=copy"], "configs": ["motd"]}
        web = await cluster.services.create("web", image="app", env_secrets={"A": "token"}, **files)
        await web.wait_converged()
        with pytest.raises(FailedPrecondition, match="not rolled out"):
            await cluster.secrets.rotate("token", b"\0")
        await cluster.secrets.rotate("token", "third")
        await cluster.configs.rotate("motd", "2")
        assert [secret.name for secret in await cluster.secrets.list()] == ["token_v3"]
        await web.update(secret_rm="source=token,target=copy", config_rm=["motd"]).wait_converged()
        assert [*seen[-1].files] == ["/run/secrets/token"] and seen[-1].env["A"] == "third"
        async with cluster.transaction() as tx:
            tx.services.update(web, secret_rm="token")
        await web.wait_converged()
        assert not seen[-1].files and "A" not in seen[-1].env
        with pytest.raises(NotFound, match=r"has no secret token$"):
            await web.update(secret_rm="token")


async def test_a_rotation_keeps_the_working_version_until_the_monitor_period_is_over() -> None:
    has_name = []

    async def app(task) -> None:
        has_name.append(("token" in task.secrets, "other" in task.secrets))
        if task.env["TOKEN"] == "wrong":
            await trio.sleep(1)
            raise PermissionError("the token was refused")
        await trio.sleep_forever()

    async with LocalSwarm(1, 0, images={"app": app}, virtual_time=True) as swarm:
        cluster, secrets = swarm["node-1"], swarm["node-1"].secrets
        await secrets.create("token", "first")
        options = {"secrets": ["token"], "env_secrets": {"TOKEN": "token"}, "update_monitor": 2}
        await (await cluster.services.create("web", image="app", **options)).wait_converged()
        await secrets.rotate("token", "second")
        with pytest.raises(FailedPrecondition, match="not rolled out"):
            await secrets.rotate("token", "wrong")
        assert {secret.name for secret in await secrets.list()} == {"token_v2", "token_v3"}
        await secrets.rotate("token", "fourth")
        assert [secret.name for secret in await secrets.list()] == ["token_v4"]
        assert set(has_name) == {(True, False)}


async def test_variables_are_added_and_removed_one_by_one(swarm, seen) -> None:
    async with swarm:
        cluster = swarm["node-1"]
        a, b = await cluster.secrets.create("a", "1"), await cluster.secrets.create("b", "2")
        web = await cluster.services.create("web", image="app", secrets=[a], env_secrets={"A": a})

        async def after(**changes):
            await web.update(**changes)
            await web.wait_converged()
            assert {*seen[-1].secrets} == {"a"}
            return {name: seen[-1].env[name] for name in "ABC" if name in seen[-1].env}

        assert await after(env_secret_add={"B": b, "C": "a"}) == {"A": "1", "B": "2", "C": "1"}
        started = len(seen)
        assert await after(env_secret_add="A=a") and len(seen) == started
        assert await after(env_secret_add="C=b", env_secret_rm=["A"]) == {"B": "2", "C": "2"}
        await cluster.secrets.rotate("b", "3")
        assert await after(env_secret_rm={"B": "b"}, env_add="B=0") == {"B": "0", "C": "3"}
        for error, changes in (
            (NotFound, {"env_secret_rm": "a"}),
            (NotFound, {"env_secret_rm": "C=a"}),
            (NotFound, {"env_secret_add": "A=missing"}),
            (InvalidArgument, {"env_secret_add": "A"}),
            (InvalidArgument, {"env_secret_add": "B=a"}),
            (InvalidArgument, {"env_secret_add": "A=a", "env_secrets": {}}),
            (InvalidArgument, {"env_secret_rm": "C", "secrets": web.spec.task.container.secrets}),
        ):
            with pytest.raises(error):
                await web.update(**changes)


async def test_files_and_variables_are_changed_separately_and_rolled_back(swarm, seen) -> None:
    async with swarm:
        cluster = swarm["node-1"]
        first = await cluster.secrets.create("first", "1")
        await cluster.secrets.create("second", "2")
        both = {"A": first, "B": "second"}
        web = await cluster.services.create("web", image="app", secrets=[first], env_secrets=both)

        async def received():
            await web.wait_converged()
            return {name: seen[-1].env[name] for name in "AB" if name in seen[-1].env}, {
                *seen[-1].secrets
            }

        assert await received() == ({"A": "1", "B": "2"}, {"first"})
        await web.update(env_secrets={"B": "second", "A": "first"})
        await web.update(secrets=web.spec.task.container.secrets)
        assert await received() and len(seen) == 1
        await web.update(secrets=["second"])
        assert await received() == ({"A": "1", "B": "2"}, {"second"})
        await web.update(env_secrets={})
        assert await received() == ({}, {"second"})
        await web.rollback()
        assert await received() == ({"A": "1", "B": "2"}, {"second"})


async def test_templates_work_in_both_directions(swarm, seen) -> None:
    async with swarm:
        cluster = swarm["node-1"]
        await cluster.secrets.create("token", "tulip")
        await cluster.secrets.create("url", "db://{{.Service.Name}}", templating="golang")
        await cluster.configs.create("conf", 'token={{env "TOKEN"}}', templating="golang")
        variables = {"TOKEN": "token", "URL": "url"}
        web = await cluster.services.create(
            "web", image="app", configs=["conf"], env_secrets=variables
        )
        await web.wait_converged()
        assert (seen[0].env["URL"], seen[0].configs["conf"]) == ("db://web", b"token=tulip")


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (b"tulip\n", "tulip"),
        (b"\xef\xbb\xbftulip\r\n", "tulip"),
        (b" a=b \xc3\xa4 ", " a=b ä "),
        (b"BEGIN\nkey\nEND\n", "BEGIN\nkey\nEND\n"),
    ],
)
async def test_a_single_line_loses_its_line_break(swarm, seen, stored, expected) -> None:
    async with swarm:
        await swarm["node-1"].secrets.create("token", stored)
        web = await swarm["node-1"].services.create("web", image="app", env_secrets={"A": "token"})
        await web.wait_converged()
        assert seen[0].env["A"] == expected


@pytest.mark.parametrize(
    "stored", [b"tulip\0", b"tulip\xff", "tulip".encode("utf-16"), b"tulip" * 30_000], ids=len
)
async def test_an_impossible_value_rejects_the_task_without_being_shown(swarm, stored) -> None:
    async with swarm:
        await swarm["node-1"].secrets.create("token", stored)
        web = await swarm["node-1"].services.create(
            "web", image="app", env_secrets={"A": "token"}, restart_condition="none"
        )
        assert isinstance(outcome := await web.wait_converged(check=False), Failed)
        assert "secret token cannot be the variable A" in outcome.reason
        assert "tulip" not in outcome.reason


async def test_invalid_arguments_are_refused(swarm) -> None:
    async with swarm:
        cluster = swarm["node-1"]
        await cluster.secrets.create("token", VALUE)
        config = await cluster.configs.create("token", VALUE)
        for name in ("", "A=B", "../a", "A,B", "1A", "A\n", 1):
            with pytest.raises(InvalidArgument, match="name"):
                await cluster.services.create("web", env_secrets={name: "token"})
        for variables in (["token"], "token", {"A": None}, {"A": config}, {"A": {"source": "a"}}):
            with pytest.raises(InvalidArgument):
                await cluster.services.create("web", env_secrets=variables)
        with pytest.raises(NotFound, match="missing"):
            await cluster.services.create("web", env_secrets={"A": "missing"})
        web = await cluster.services.create("web", image="app", env_secrets={"A": "token"})
        with pytest.raises(InvalidArgument, match="both env and env_secrets"):
            await web.update(env_add={"A": "1"})


async def test_an_exported_stack_keeps_the_variable_and_mentions_the_owner(swarm, seen, tmp_path):
    async with swarm, swarm["node-1"].lock("mine") as lease:
        cluster = swarm["node-1"]
        await cluster.secrets.create("token", VALUE)
        web = await cluster.services.create(
            "web", image="app", replicas=0, env_secrets={"A": "token"}, owner=lease
        )
        exported = export_stack("shop", [web.value])
        assert any("has an owner" in note for note in exported.by_hand)
        assert any("has env_secrets" in note for note in exported.by_hand)
        exported.data["services"]["web"]["deploy"]["replicas"] = 1
        (tmp_path / "stack.json").write_text(json.dumps(exported.data))
        stack = await cluster.stacks.deploy("shop", tmp_path / "stack.json", resolve_image="never")
        await stack.wait_converged()
        assert seen[0].env["A"] == VALUE


@pytest.mark.long
async def test_a_process_gets_the_value_which_nothing_else_has(tmp_path, caplog) -> None:
    caplog.set_level(logging.DEBUG)
    async with Cluster.init(state_dir=tmp_path) as cluster, cluster.events() as events:
        await cluster.secrets.create("token", VALUE)
        variables = {"A": "token"}
        assert (await cluster.run(["printenv", "A"], env_secrets=variables)).stdout == f"{VALUE}\n"
        web = await cluster.services.create("web", command=["sleep", "99"], env_secrets=variables)
        await web.wait_converged()
        details = await service_details(cluster, web.id, ())
        assert dict(details["settings"])["Secret variables"] == ["A from token"]
        plan = await cluster.plan(ChangeService(service_spec("web", command=["true"])))
        shown = [details, plan.to_dict(), web.to_dict(), *await web.explain(), caplog.text]
        async for event in events:
            shown += [event.new and event.new.to_dict(), str(event)]
            if event.kind == "task" and event.new in [task.value for task in await web.running()]:
                break
        shown += [path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()]
        assert "tulip" not in repr(shown)
