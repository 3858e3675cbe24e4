"""The platforms that came from an image go with it; those that the user chose stay."""

from contextlib import asynccontextmanager

import attrs
import pytest

from pyswarm import ResolvedImage
from pyswarm.errors import FailedPrecondition, NotFound
from pyswarm.model import Platform
from pyswarm.model.requests import UpdateService
from pyswarm.model.settings.references import with_container
from support.swarms import one_node

TAGS = {"arm": ["arm64"], "intel": ["amd64"], "both": ["amd64", "arm64"]}
DIGEST = "sha256:" + "d" * 64


class Registry:
    async def resolve(self, image, auth=""):
        if image.tag not in TAGS:
            raise NotFound("manifest unknown")
        platforms = tuple(Platform("linux", name) for name in TAGS[image.tag])
        return ResolvedImage(f"sha256:{list(TAGS).index(image.tag):064}", platforms)


@asynccontextmanager
async def service(image, **options):
    async with one_node() as cluster:
        cluster.services.resolve_images(Registry())
        yield cluster, await cluster.services.create("web", image=image, replicas=0, **options)


def architectures(handle):
    return sorted(platform.architecture for platform in handle.spec.task.placement.platforms)


async def by_keyword(cluster, web, image):
    await web.update(image=image)


async def by_whole_spec(cluster, web, image):
    await web.update(with_container(web.spec, image=image))


async def in_transaction(cluster, web, image):
    async with cluster.transaction() as changes:
        changes.services.update(web, image=image)
    await web.refresh()


@pytest.mark.parametrize("update", [by_keyword, by_whole_spec, in_transaction])
async def test_a_new_image_replaces_the_platforms_of_the_old_one(update):
    async with service("app:arm") as (cluster, web):
        for image, expected in [
            *[("app:both", ["amd64", "arm64"]), ("app:missing", [])],
            *[("app:intel", ["amd64"]), (f"app@{DIGEST}", [])],
        ]:
            await web.update(env={"LAST": image})
            await update(cluster, web, image)
            assert (architectures(web), web.spec.labels) == (expected, {})


@pytest.mark.parametrize("update", [by_keyword, by_whole_spec, in_transaction])
async def test_chosen_platforms_stay_even_if_they_equal_those_of_the_image(update):
    async with service("app:arm", platforms=["linux/arm64"]) as (cluster, web):
        for image in ("app:both", "app:missing", f"app@{DIGEST}", "app:intel"):
            await web.update(labels={"last": image})
            await update(cluster, web, image)
            assert architectures(web) == ["arm64"]
        await web.update(image="app:both", platforms=[])
        assert architectures(web) == ["amd64", "arm64"]


async def test_platforms_that_are_set_together_with_an_image_are_a_choice():
    async with service("app:arm") as (_, web):
        await web.update(image="app:both", platforms=["linux/arm64"])
        await web.update(image="app:both")
        assert architectures(web) == ["arm64"]


async def test_platforms_that_another_client_wrote_over_a_choice_are_the_images():
    async with service("app:arm", platforms=["linux/arm64"]) as (cluster, web):
        placement = attrs.evolve(web.spec.task.placement, platforms=(Platform("linux", "s390x"),))
        spec = attrs.evolve(web.spec, task=attrs.evolve(web.spec.task, placement=placement))
        await cluster._backend.request(UpdateService(web.id, web.value.version, spec))
        await web.update(image="app:intel")
        assert (architectures(web), web.spec.labels) == (["amd64"], {})


@pytest.mark.parametrize("options", [{}, {"platforms": ["linux/arm64"]}])
async def test_applying_the_same_service_changes_nothing(options):
    async with service("app:both", **options) as (cluster, web):
        again = await cluster.services.apply("web", image="app:both", replicas=0, **options)
        assert again.spec == (await cluster.services.apply(web.spec)).spec == web.spec


async def test_without_a_resolver_old_platforms_are_dropped_and_always_is_refused(tmp_path):
    file = tmp_path / "stack.yml"
    file.write_text("services:\n  web: {image: 'app:both'}\n")
    async with service("app:arm") as (cluster, web):
        cluster.services.resolve_images(None)
        await web.update(image="app:intel")
        assert architectures(web) == []
        for call in (cluster.stacks.diff, cluster.stacks.deploy):
            with pytest.raises(FailedPrecondition, match="no image resolver"):
                await call("shop", file, resolve_image="always")
        assert await cluster.stacks.list() == []


async def test_a_pinned_service_keeps_its_digest_if_its_tag_cannot_be_resolved(
    tmp_path, monkeypatch
):
    file = tmp_path / "stack.yml"
    file.write_text("services:\n  web: {image: 'app:both', deploy: {replicas: 0}}\n")
    async with service("app:both") as (cluster, web):
        await cluster.stacks.deploy("shop", file)
        before = {one.name: one.spec for one in await cluster.services.list()}
        monkeypatch.delitem(TAGS, "both")
        stack = await cluster.stacks.deploy("shop", file, resolve_image="always")
        await web.update(image="app:both")
        assert {one.name: one.spec for one in await cluster.services.list()} == before
        assert [*stack.warnings, *web.warnings] == [
            f"service {name} keeps its earlier digest of app:both: manifest unknown"
            for name in ("shop_web", "web")
        ]
