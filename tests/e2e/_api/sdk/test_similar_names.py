"""Secrets and configs are versions of each other only by record, never by their names."""

import json

import pytest
import trio

from pyswarm import LocalSwarm, NotFound
from pyswarm._core.node.handlers import payloads, rotations
from pyswarm.model import replace


def swarm_that_reports_to(seen):
    async def client(task):
        name = task.env["NAME"]
        contents = task.secrets or task.configs
        seen[name] = contents[name].decode()
        assert name == "token" or contents.get("token") is None
        await trio.sleep_forever()

    return LocalSwarm(1, 0, virtual_time=True, images={"client": client})


async def test_rotation_leaves_a_secret_with_a_similar_name_alone():
    seen, wanted = {}, {"token": "a", "token_v2": "b"}
    async with swarm_that_reports_to(seen) as swarm:
        (cluster,) = swarm.managers
        for name, content in wanted.items():
            await cluster.secrets.create(name, content)
            await cluster.services.create(name, image="client", env={"NAME": name}, secrets=[name])
        for name in ("token_v2", "token", "token", "token_v2"):
            wanted[name] += "+"
            await cluster.secrets.rotate(name, wanted[name])
            for other in wanted:  # a deployment still uses the first names
                options = {"env": {"NAME": other}, "secrets": [other]}
                await cluster.services.apply(other, image="client", **options)
            await swarm.advance("3s")
            assert seen == wanted
        assert len(await cluster.secrets.list()) == 2


async def test_a_similar_name_neither_stands_for_a_missing_secret_nor_stays_reserved():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        secrets = swarm.managers[0].secrets
        unrelated = await secrets.create("token_v2", "b")
        with pytest.raises(NotFound):
            await secrets.rotate("token", "a")
        await secrets.create("token", "a")
        assert (await secrets.rotate("token", "a+")).name == "token_v3"
        await unrelated.remove()
        await secrets.create("token_v2", "b")


async def test_configs_of_a_stack_with_similar_names_change_together(tmp_path):
    seen = {}
    async with swarm_that_reports_to(seen) as swarm:
        (cluster,) = swarm.managers
        await cluster.configs.create("api_schema_v9", "unrelated")
        for release in "123":
            wanted = {f"api_schema_v{n}": f"{n} in {release}" for n in (1, 2)}
            services = {
                name[-2:]: {"image": "client", "environment": {"NAME": name}, "configs": [name]}
                for name in wanted
            }
            configs = {name: {"name": name, "content": text} for name, text in wanted.items()}
            (path := tmp_path / "stack.yml").write_text(
                json.dumps({"services": services, "configs": configs})
            )
            await cluster.stacks.deploy("api", path, resolve_image="never")
            await swarm.advance("8s")
            assert seen == wanted
        await cluster.configs.get("api_schema_v9")


@pytest.fixture
def without_records(monkeypatch):
    """Store secrets and configs as early releases did, with nothing about earlier versions."""
    nothing = {"has_recorded_origin": False, "predecessors": None, "version_of": ""}
    monkeypatch.setattr(payloads, "replace", lambda obj, **fields: replace(obj, **fields | nothing))


async def test_an_old_secret_with_a_similar_name_does_not_stand_for_a_missing_one(without_records):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (cluster,) = swarm.managers
        await cluster.secrets.create("token_v2", "unrelated")
        await cluster.services.create("web", image="web", replicas=0, secrets=["token_v2"])
        with pytest.raises(NotFound) as caught:
            await cluster.secrets.rotate("token", "a")
        assert "if token_v2 is a version of it" in caught.value.hint
        assert [secret.name for secret in await cluster.secrets.list()] == ["token_v2"]


@pytest.mark.parametrize("target", ["token", "tls.pem"])
async def test_a_service_shows_that_an_old_secret_was_rotated(without_records, target):
    async def web(task):
        await trio.sleep_forever()

    async with LocalSwarm(1, 0, virtual_time=True, images={"web": web}) as swarm:
        (cluster,) = swarm.managers
        await cluster.secrets.create("token", "1")
        await cluster.services.create("web", image="web", secrets=[f"source=token,target={target}"])
        for number in "234":
            await cluster.secrets.rotate("token", number)
            assert [secret.name for secret in await cluster.secrets.list()] == [f"token_v{number}"]


async def test_a_diff_does_not_call_a_first_version_new_because_of_its_name(tmp_path):
    services = {"web": {"image": "web", "configs": ["x_v2"]}}
    path = tmp_path / "stack.yml"
    path.write_text(json.dumps({"services": services, "configs": {"x_v2": {"content": "a"}}}))
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        changes = await swarm.managers[0].stacks.diff("api", path, resolve_image="never")
    assert "config x_v2: created" in str(changes).splitlines()


async def deploy(swarm, path, secrets, mounts, **options):
    """Deploy the stack "shop" with one service for each mount, and return its secrets' names."""
    (cluster,) = swarm.managers
    for name, content in secrets.items():
        (path / name).write_text(content)
    services = {
        name: {
            "image": "web",
            "deploy": {"replicas": 0},
            "secrets": [{"source": source, "target": "tls.pem"}],
        }
        for name, source in mounts.items()
    }
    document = {"services": services, "secrets": {name: {"file": name} for name in secrets}}
    (path / "stack.yml").write_text(json.dumps(document))
    await cluster.stacks.deploy("shop", path / "stack.yml", resolve_image="never", **options)
    await swarm.advance("0.1s")
    return await secret_names(cluster)


async def secret_names(cluster):
    return sorted(secret.name.removeprefix("shop_") for secret in await cluster.secrets.list())


@pytest.mark.parametrize("mounts", [{"a": "key"}, {"a": "key", "b": "key_v2"}])
async def test_a_stack_keeps_an_old_secret_with_a_similar_name(without_records, tmp_path, mounts):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        await deploy(swarm, tmp_path, {"key": "1", "key_v2": "2"}, mounts)
        both = {"a": "key", "b": "key"}
        assert await deploy(swarm, tmp_path, {"key": "1"}, both) == ["key", "key_v2"]
        assert await deploy(swarm, tmp_path, {"key": "2"}, both) == ["key", "key_v2", "key_v3"]
        assert await deploy(swarm, tmp_path, {"key": "3"}, both) == ["key_v2", "key_v3", "key_v4"]


async def test_a_rollback_restores_an_old_secret_with_a_similar_name(without_records, tmp_path):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (cluster,) = swarm.managers
        await deploy(swarm, tmp_path, {"key": "1", "key_v2": "2"}, {"a": "key", "b": "key_v2"})
        assert await deploy(swarm, tmp_path, {"key": "1"}, {"a": "key"}, prune=True) == ["key"]
        await (await cluster.stacks.get("shop")).rollback()
        assert await secret_names(cluster) == ["key", "key_v2"]


async def test_a_service_shows_the_old_versions_of_a_stacks_secret(without_records, tmp_path):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (cluster,) = swarm.managers
        for content in "12344":
            names = await deploy(swarm, tmp_path, {"key": content}, {"a": "key"})
        assert names == ["key_v3", "key_v4"]
        await (await cluster.stacks.get("shop")).rollback()
        assert "key_v2" not in await secret_names(cluster)


async def test_a_name_that_a_stack_passed_over_does_not_stand_for_a_rotated_secret(tmp_path):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        secrets = swarm.managers[0].secrets
        unrelated = await secrets.create("shop_key_v2025", "unrelated")
        for content in "12":
            await deploy(swarm, tmp_path, {"key": content}, {"a": "key"})
        for content in "34":
            await secrets.rotate("shop_key_v2026", content)
        await unrelated.remove()
        with pytest.raises(NotFound):
            await secrets.rotate("shop_key_v2025", "5")


async def test_a_task_finds_only_recorded_versions_by_an_earlier_name():
    seen = []

    async def web(task):
        seen.append((task.secrets.get("key"), task.secrets.get("token")))
        await trio.sleep_forever()

    async with LocalSwarm(1, 0, virtual_time=True, images={"web": web}) as swarm:
        (cluster,) = swarm.managers
        await cluster.secrets.create("key", "1")
        await cluster.secrets.rotate("key", "2")
        await cluster.secrets.create("token_v2", "unrelated")
        mounts = ["source=key,target=a", "source=token_v2,target=b"]
        await (await cluster.services.create("web", image="web", secrets=mounts)).wait_converged()
    assert seen == [(b"2", None)]


async def test_a_rotated_secret_that_a_rollback_restores_keeps_its_first_name(tmp_path):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (cluster,) = swarm.managers
        await deploy(swarm, tmp_path, {"key": "1", "other": "2"}, {"a": "key", "b": "other"})
        await cluster.secrets.rotate("shop_key", "rotated")
        await deploy(swarm, tmp_path, {"other": "2"}, {"b": "other"}, prune=True)
        assert await secret_names(cluster) == ["other"]
        await (await cluster.stacks.get("shop")).rollback()
        await cluster.secrets.rotate("shop_key", "again")
        assert await secret_names(cluster) == ["key_v3", "other"]


async def test_an_existing_secret_is_not_added_to_a_record_without_names(monkeypatch):
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        secrets = swarm.managers[0].secrets
        await secrets.create("token", "a")
        unrelated = await secrets.create("token_v2", "b")
        with monkeypatch.context() as format_5:
            format_5.setattr(rotations, "recorded_names", lambda names: ())
            for content in "cd":
                await secrets.rotate("token", content)
        await secrets.rotate("token", "e")
        await unrelated.remove()
        with pytest.raises(NotFound):
            await secrets.rotate("token_v2", "f")
        assert (await secrets.rotate("token_v3", "g")).name == "token_v6"
