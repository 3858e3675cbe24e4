"""One stack, deployed alternately by the docker CLI and by ``cluster.stacks``.

Neither reverts the other's changes or restarts its tasks. The stack file is from Docker's guide,
and its tasks are processes that sleep.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pyswarm.blocking import Cluster
from support.docker_cli import HAS_CLI, NEEDS_CLI, PATIENCE_S, Cli, opened
from support.sample_stacks import WORDPRESS

pytestmark = pytest.mark.skipif(not HAS_CLI, reason=NEEDS_CLI)

DEPLOY = "stack deploy --detach=true --resolve-image never -c stack.yml"


@pytest.fixture
def cli() -> Iterator[Cli]:
    with opened() as found:
        found("n2", "swarm init --listen-addr 127.0.0.2:0 --advertise-addr 127.0.0.2")
        (found.folder / "stack.yml").write_text(WORDPRESS)
        for name in ("db_password", "db_root_password"):
            (found.folder / f"{name}.txt").write_text(name)
        yield found


def connect(cli: Cli) -> Cluster:
    return Cluster.connect(cli.folder / "n2" / "control.sock")


def tasks(cluster: Cluster) -> set[str]:
    return {task.id for task in cluster.tasks.list()}


def secrets(cluster: Cluster) -> list[str]:
    """Return the names of all versions of the secret that these tests change."""
    found = [one.name for one in cluster.secrets.list()]
    return sorted(name for name in found if "root" in name)


@pytest.mark.long
def test_stack_deployed_by_the_docker_cli_can_be_updated_by_the_sdk(cli: Cli) -> None:
    cli("n2", f"{DEPLOY} blog")
    file = cli.folder / "stack.yml"
    with connect(cli) as cluster:
        blog = cluster.stacks.get("blog")
        assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        first = tasks(cluster)
        changes = cluster.stacks.diff("blog", file)
        assert not changes, str(changes)
        assert changes.warnings == ()

        (cli.folder / "db_root_password.txt").write_text("another")
        cluster.stacks.deploy("blog", file)
        assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        used = {
            secret.target: secret.secret_name
            for secret in cluster.services.get("blog_db").spec.task.container.secrets
        }
        assert used == {
            "db_password": "blog_db_password",
            "db_root_password": "blog_db_root_password_v2",
        }
        (new,) = tasks(cluster) - first
        assert cluster.tasks.get(new).service_name == "blog_db"
        assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        second = tasks(cluster)

        cli("n2", f"{DEPLOY} blog")
        assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        assert tasks(cluster) == second, "no task is restarted"
        assert secrets(cluster) == ["blog_db_root_password", "blog_db_root_password_v2"]
        assert not cluster.stacks.diff("blog", file)

        (cli.folder / "db_root_password.txt").write_text("db_root_password")
        cli("n2", f"{DEPLOY} blog")
        assert not cluster.stacks.diff("blog", file), "the CLI goes back to the first content"
        (cli.folder / "db_root_password.txt").write_text("a third")
        refused = cli.try_("n2", f"{DEPLOY} blog")
        assert "only updates to Labels are allowed" in refused.stderr


@pytest.mark.long
def test_docker_cli_redeploys_after_the_first_secret_version_is_removed(cli: Cli) -> None:
    file = cli.folder / "stack.yml"
    cli("n2", "info")
    with connect(cli) as cluster:
        for content in ("one", "two", "three"):
            (cli.folder / "db_root_password.txt").write_text(content)
            blog = cluster.stacks.deploy("blog", file)
            assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        assert secrets(cluster) == ["blog_db_root_password_v2", "blog_db_root_password_v3"]
        before = tasks(cluster)
        cli("n2", f"{DEPLOY} blog")
        assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        assert tasks(cluster) == before
        assert secrets(cluster) == ["blog_db_root_password", "blog_db_root_password_v2"]


@pytest.mark.long
def test_stack_deployed_by_the_sdk_can_be_updated_by_the_docker_cli(cli: Cli) -> None:
    file = cli.folder / "stack.yml"
    cli("n2", "info")
    with connect(cli) as cluster:
        blog = cluster.stacks.deploy("blog", file)
        assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        before = tasks(cluster)
        assert cli("n2", "stack ls --format '{{.Name}} {{.Services}}'") == "blog 2"

        said = cli("n2", f"{DEPLOY} blog")
        assert "Updating service blog_db" in said
        assert blog.wait_converged(timeout=PATIENCE_S).is_converged
        assert tasks(cluster) == before
        assert not cluster.stacks.diff("blog", file)

        file.write_text(WORDPRESS.replace("wordpress:latest", "nginx:latest"))
        cli("n2", f"{DEPLOY} blog")
        blog.rollback()
        blog.refresh()
        file.write_text(WORDPRESS)
        assert not cluster.stacks.diff("blog", file)
        cli("n2", "stack rm blog")
        assert cluster.stacks.list() == []
