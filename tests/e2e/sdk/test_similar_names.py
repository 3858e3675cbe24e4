"""Secrets and configs are versions of each other only by record, never by their names."""

import json

import pytest
import trio

from pyswarm import LocalSwarm, NotFound
from pyswarm.model import replace
from pyswarm.node import payloads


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
    """Store secrets as releases before 0.5.0 did, which recorded nothing about a rotation."""

    def forgetful(payload, **fields):
        return replace(payload, **fields | {"has_recorded_origin": False, "predecessors": None})

    monkeypatch.setattr(payloads, "replace", forgetful)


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
