"""The parts, the testing tools, in-memory swarms and clients work on Windows."""

import asyncio
import re
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyswarm import CallableExecutor, Cluster, Converged, Grants, blocking, list_code, new_secret
from pyswarm.cli.commands import pyswarm as command
from pyswarm.compose import load_stack
from pyswarm.errors import AlreadyExists
from support.documented import BLOCK, ROOT, Program, run
from support.swarms import free_ports


@dataclass(frozen=True)
class Setting:
    value: int


def page(name):
    return (ROOT / name).read_text(encoding="utf-8")


def idle():
    return CallableExecutor({"idle": lambda task: task.wait_stop(None)})


def test_every_public_name_can_be_imported():
    reference = "".join(map(page, ROOT.glob("docs/api/*.rst")))
    for module in map(import_module, ["pyswarm", *re.findall(r"automodule:: (\S+)", reference)]):
        assert [name for name in module.__all__ if not hasattr(module, name)] == []


def test_the_five_parts_print_what_the_manual_shows(tmp_path):
    pattern = r"```python\n(.*?)```\n\n```text\n(.*?)```"
    parts = re.findall(pattern, page("docs/how-to/parts.md"), re.S)
    assert len(parts) == 5
    for text, output in parts:
        assert run(Program("parts.md", text), tmp_path) == output


def test_the_examples_of_the_testing_guide_pass(tmp_path):
    """They cover placement tests, the fixtures, and virtual time with faults."""
    examples = BLOCK.findall(page("docs/how-to/test.md"))
    examples += [text for text in BLOCK.findall(page("README.md")) if "def test_" in text]
    assert " passed" in run(Program("test.md", "\n\n".join(examples)), tmp_path)


def test_a_function_task_reads_its_secret_and_uses_its_grants():
    async def job(task):
        async with Cluster.connect() as cluster:
            await cluster.objects(Setting).create("size", Setting(len(task.secrets["key"])))

    async def main():
        async with Cluster.init(executor=CallableExecutor({"job": job})) as cluster:
            await cluster.secrets.create("key", b"abc")
            service = await cluster.services.create(
                "job",
                image="job",
                mode="replicated-job",
                secrets=["key"],
                grants=Grants(write=[Setting]),
            )
            await service.wait_converged(timeout=60)
            return await cluster.objects(Setting).get("size")

    assert asyncio.run(main()).spec == Setting(3)


async def test_two_managers_share_a_service_over_tcp():
    async with Cluster.init(listen_addr="127.0.0.1:0", executor=idle()) as first:
        token = await first.join_token("manager")
        joining = Cluster.join(first.addr, token, listen_addr="127.0.0.1:0", executor=idle())
        async with joining as second:
            await second.networks.create("back")
            web = await second.services.create(
                "web", image="idle", mode="global", networks=["back"], stop_signal="SIGQUIT"
            )
            assert len((await web.wait_converged(timeout=60)).tasks) == 2
            await web.update(env={"VERSION": "2"}, update_monitor=0.1)
            assert isinstance(await web.wait_converged(timeout=60), Converged)
            assert await first.health()
            assert await first.check() == []


def test_clients_and_the_command_reach_a_replica():
    address, secret = f"127.0.0.1:{free_ports(1)[0]}", new_secret()
    url = f"pyswarm://{address}"
    with blocking.Cluster.form(
        None, peers=[address], secret=secret, listen_addr=address, executor=idle()
    ) as replica:
        with blocking.Cluster.connect(url, secret=secret) as client, client.lock("deploy"):
            client.objects(Setting).create("size", Setting(1))
            client.services.create("web", image="idle").wait_converged(timeout=60)
        assert replica.objects(Setting).get("size").spec == Setting(1)
        runner = CliRunner(env={"PYSWARM_ON": url, "PYSWARM_SECRET": secret})
        for line in ("ps", "service scale web=2", "service ls"):
            result = runner.invoke(command, line, catch_exceptions=False)
            assert result.exit_code == 0 and "web" in result.output, result.output


async def test_a_port_is_refused_while_in_use_and_free_afterwards():
    async with Cluster.init(listen_addr="127.0.0.1:0") as first:
        address = first.addr
        with pytest.raises(AlreadyExists, match="already in use"):
            async with Cluster.init(listen_addr=address):
                pass
    async with Cluster.init(listen_addr=address) as second:
        assert second.addr == address


def test_paths_are_stored_in_a_form_that_linux_reads():
    @dataclass
    class Site:
        root: Path

    @dataclass
    class StoredSite:
        root: str

    path = Path("/srv/web")
    with blocking.Cluster.init() as cluster:
        cluster.objects(Site, kind="Site").create("web", Site(path))
        assert cluster.objects(Site, kind="Site").get("web").spec.root == path
        assert cluster.objects(StoredSite, kind="Site").get("web").spec.root == "/srv/web"
        web = cluster.services.create("web", command=[path], env={"ROOT": path}, replicas=0)
        container = web.spec.task.container
        assert (container.command, container.env) == (("/srv/web",), ("ROOT=/srv/web",))


def test_the_simulator_runs(tmp_path):
    (stack := tmp_path / "stack.yml").write_text("services: {web: {image: a}}")
    arguments = ["simulate", "--stack", str(stack), "--seeds", "1"]
    result = CliRunner().invoke(command, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output


def test_a_stack_finds_files_relative_to_a_windows_path(tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "shared").mkdir()
    (tmp_path / "shared" / "web.env").write_text("MODE=test\n")
    (tmp_path / "shared" / "base.yml").write_text("services: {web: {image: a, env_file: web.env}}")
    (stack := tmp_path / "app" / "stack.yml").write_text(
        r"services: {web: {extends: {file: ..\shared\base.yml, service: web}}}"
    )
    assert load_stack("shop", stack).services["shop_web"].task.container.env == ("MODE=test",)


def test_shipped_code_has_the_paths_of_unix(tmp_path):
    (package := tmp_path / "app" / "jobs").mkdir(parents=True)
    (package / "daily.py").write_text("pass")
    assert list_code([tmp_path]) == [("app/jobs/daily.py", 4)]
