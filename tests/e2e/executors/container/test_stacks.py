"""The user's guide's stack, deployed by ``cluster.stacks`` with its tasks as containers."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from pyswarm import Cluster
from pyswarm.executors.container import ContainerExecutor
from support.engines import EngineProcess, busybox, engine
from support.sample_stacks import WORDPRESS
from support.swarms import WAIT_S, free_ports, until

pytestmark = pytest.mark.release

SHOWS = "cat /run/secrets/*; env | grep DB_HOST; sleep 1000"


@pytest.fixture
def docker() -> Iterator[EngineProcess]:
    """Yield an engine whose ``wordpress`` and ``mysql`` images print their inputs and sleep."""
    with engine("docker") as one:
        for name in ("wordpress", "mysql"):
            run = f'CMD ["sh", "-c", "{SHOWS}"]'
            query = {"fromSrc": "-", "repo": name, "tag": "latest", "changes": run}
            one.ask("POST", "/images/create", query, busybox())
        yield one


async def said(cluster: Cluster, name: str) -> list[str]:
    service = await cluster.services.get(name)
    return [line.text async for line in service.logs()]


async def test_wordpress_stack_deploys_with_its_database(
    docker: EngineProcess, tmp_path: Path
) -> None:
    file = tmp_path / "stack.yml"
    (port,) = free_ports(1)
    file.write_text(WORDPRESS.replace("8000:80", f"{port}:80"))
    for name in ("db_password", "db_root_password"):
        (tmp_path / f"{name}.txt").write_text(f"{name}\n")
    async with Cluster.init(executor=ContainerExecutor(docker.address)) as cluster:
        blog = await cluster.stacks.deploy("blog", file)
        outcome = await blog.wait_converged(timeout=WAIT_S)
        assert outcome.is_converged, outcome
        assert await said(cluster, "blog_db") == ["db_password", "db_root_password"]
        assert await said(cluster, "blog_wordpress") == ["db_password", "WORDPRESS_DB_HOST=db:3306"]
        assert len(docker.containers()) == 2
        assert not await cluster.stacks.diff("blog", file)
        await blog.remove(timeout=WAIT_S)
        await until(lambda: not docker.containers())
