"""No error quotes a secret: each test plants ``SECRET``, and searches what is written."""

import json
import logging
import subprocess
import sys
import traceback

import pytest
import trio

from pyswarm import BackupPolicy, Cluster, InvalidArgument, SwarmError, TaskState, new_secret
from pyswarm.executors import CallableExecutor
from support.swarms import one_node, until

SECRET = "tangerine"


def whole_text(error):
    return "".join(traceback.format_exception(error)) + repr(error.to_wire())


async def test_a_template_that_fails_on_a_node_shows_no_value(caplog):
    caplog.set_level(logging.DEBUG)
    templates = {
        "loop": ("configs", '{{range secret "key"}}{{end}}', "over a value of type string"),
        "variable": ("configs", '{{range env "KEY"}}{{end}}', "over a value of type string"),
        "target": ("configs", '{{config (secret "key")}}', "config target … not found"),
        "source": ("secrets", f'{{{{index "{SECRET}" 99}}}}', "expansion:1:2: invalid action"),
        "missing": ("secrets", f'{{{{print "{SECRET}" (secret "a")}}}}', "target a not found"),
    }
    async with one_node(executor=CallableExecutor({"app": trio.sleep_forever})) as cluster:
        await cluster.secrets.create("key", SECRET)
        for name, (kind, text, _) in templates.items():
            await getattr(cluster, kind).create(name, text, templating="golang")
            files = {"secrets": ["key"], "configs": []}
            files[kind].append(name)
            options = {"env_secrets": {"KEY": "key"}, "restart_condition": "none", **files}
            await cluster.services.create(name, image="app", **options)

        async def are_rejected():
            states = [task.state for task in await cluster.tasks.list()]
            return states == [TaskState.REJECTED] * len(templates)

        await until(are_rejected)
        for task in (tasks := await cluster.tasks.list()):
            assert templates[task.service_name][2] in task.err
        written = [*tasks, *await cluster.nodes.list(), await cluster.health()]
        assert SECRET not in repr([one.to_dict() for one in written]) + caplog.text


@pytest.mark.parametrize(
    ("service", "top", "variables"),
    [
        ("env_file: .env", "", f"A=a{{{{{SECRET}"),
        ("env_file: .env", "", f"A={SECRET}@{{{{.Node.Name}}}}"),
        ("env_file: .env", "", f"A=a${{{SECRET}!"),
        ("env_file: .env", "", f"A=a${{{SECRET}:-"),
        ("env_file: .env", "", f"A='{SECRET}"),
        ("env_file: .env", "", f"A='a'{SECRET}"),
        (f"environment: A={SECRET}", "", ""),
        ("tty: true", f"secrets: {{a: {SECRET}}}", ""),
        ("tty: true", "secrets: {a: {file: .env, template_driver: golang}}", f"#{{{{{SECRET}}}}}"),
        (
            "volumes: ['data:/a']",
            "volumes: {data: {driver: local, driver_opts: {o: 'password=$A'}}}",
            f"A=a{{{{{SECRET}",
        ),
    ],
    ids=range(10),
)
async def test_a_refused_stack_shows_no_value(tmp_path, service, top, variables):
    (tmp_path / ".env").write_text(variables)
    (path := tmp_path / "stack.yml").write_text(f"services: {{a: {{image: x, {service}}}}}\n{top}")
    async with one_node() as cluster:
        with pytest.raises(InvalidArgument) as refused:
            await cluster.stacks.deploy("shop", path, dialect="compose", env={})
    assert SECRET not in whole_text(refused.value)


async def test_a_malformed_secret_is_not_quoted():
    async with one_node() as cluster:
        with pytest.raises(InvalidArgument, match="expansion:1:3") as refused:
            await cluster.secrets.create("key", "a{{" + SECRET, templating="golang")
    assert SECRET not in whole_text(refused.value)


@pytest.mark.long
@pytest.mark.parametrize("case", range(3))
async def test_a_backup_that_cannot_be_used_shows_no_password(tmp_path, caplog, case):
    pytest.importorskip("obstore")
    options = {"access_key_id": "a", "secret_access_key": SECRET, "region": "r"}
    options["endpoint"] = f"http://user:{SECRET}@127.0.0.1:1"
    backup = [BackupPolicy("s3://b/p", options=options), options, f"ftp://a/{SECRET}@b"][case]
    own = {"peers": ["127.0.0.1:2391"], "listen_addr": "127.0.0.1:2391", "secret": new_secret()}
    with pytest.raises(SwarmError, match="backup") as refused:
        async with Cluster.form(tmp_path, backup=backup, timeout=4, **own):
            pass
    assert SECRET not in whole_text(refused.value) + caplog.text


async def test_a_key_that_was_encoded_twice_is_not_quoted(tmp_path):
    pytest.importorskip("obstore")
    key = json.dumps(json.dumps({"private_key": SECRET}))
    options = {"service_account_key": key, "base_url": "http://127.0.0.1:1"}
    backup = BackupPolicy("gs://b/p", options=options, secret=new_secret())
    with pytest.raises(InvalidArgument, match="invalid type: string, expected") as refused:
        async with Cluster.open_or_init(tmp_path, backup=backup):
            pass
    assert SECRET not in whole_text(refused.value)


FAILING_TESTS = """
import os
from pyswarm import BackupPolicy
from pyswarm.blocking import Cluster

def test_keyword():
    Cluster.form("state", secret=os.environ["SECRET"], peer="a")

def test_password():
    with Cluster.init() as cluster:
        cluster.services.create("a", registry_auth={"password": os.environ["SECRET"]}, replica=1)

def test_token():
    with Cluster.join("127.0.0.1:1", token=os.environ["SECRET"], listen_addr="127.0.0.1:0"):
        pass

def test_credential():
    with Cluster.connect("pyswarm://127.0.0.1:1", secret=os.environ["SECRET"]):
        pass

def test_policy(tmp_path):
    BackupPolicy("ftp://a", secret=os.environ["SECRET"])
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [["--tb=long", "--showlocals"], pytest.param(["--full-trace"], marks=pytest.mark.release)],
)
def test_pytest_shows_no_arguments_of_pyswarm_unless_asked(tmp_path, monkeypatch, options):
    monkeypatch.setenv("SECRET", SECRET)
    (tmp_path / "test_failing.py").write_text(FAILING_TESTS)
    argv = [sys.executable, "-m", "pytest", *options]
    output = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True).stdout
    assert "5 failed" in output and "tmp_path = " in output
    assert (SECRET in output) == ("--full-trace" in options)
