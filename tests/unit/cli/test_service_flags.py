"""The flags of services: each keyword has one, and Docker's syntax gives the expected spec."""

from __future__ import annotations

import shlex

import click
import pytest

from pyswarm._api.sdk.workloads.jobs import Job
from pyswarm.cli.service_flags import changes_of, options_of
from pyswarm.cli.services import create, run, update
from pyswarm.errors import InvalidArgument
from pyswarm.model import BindOptions, Mount, MountType, service_spec
from pyswarm.model.keywords.build import KEYWORDS
from pyswarm.model.keywords.change import LIST_OPTIONS, changed

OWN = (
    "to_previous",
    "name",
    "detach",
    "quiet",
    "timeout",
    "with_registry_auth",
)


def values(command, line: str) -> dict:
    params = command.make_context("x", shlex.split(line)).params
    return {name: value for name, value in params.items() if name not in OWN}


def created(line: str):
    return service_spec("web", **options_of(values(create, f"--name web {line}")))


def test_every_keyword_has_a_flag_with_help() -> None:
    names = {one.name for one in create.params}
    names |= {form.keyword for name, form in LIST_OPTIONS.items() if f"{name}_add" in names}
    without = {
        "plugin",
        "privileges",
        "registry_auth",
        "restart",
        "update",
        "rollback",
    }
    assert KEYWORDS.keys() - names == without
    for command in (create, update, run):
        assert [x.name for x in command.params if isinstance(x, click.Option) and not x.help] == []


def test_run_offers_only_what_a_job_accepts() -> None:
    Job(["true"], dict.fromkeys(str(one.name) for one in run.params))


def test_docker_flag_syntax_produces_the_expected_spec(monkeypatch) -> None:
    monkeypatch.setenv("FROM_SHELL", "yes")
    spec = created(
        "-e A=1 -e FROM_SHELL -l team=a --priority 3 "
        "-p 8080:80 -p published=53,target=53,mode=host "
        "--mount type=bind,src=/a,dst=/b,ro,bind-propagation=shared --mount data:/data "
        "--host db:192.0.2.7 --dns 192.0.2.53 --dns-search a.example --generic-resource gpu=2 "
        "--health-cmd true --health-interval 2s --entrypoint 'sh -e' --read-only "
        "--replicas-max-per-node 2 --log-opt max-size=1m --affinity node.labels.a==b=5 "
        "nginx serve --replicas 7"
    )
    expected = service_spec(
        "web",
        image="nginx",
        command=["sh", "-e"],
        args=["serve", "--replicas", "7"],
        env=["A=1", "FROM_SHELL=yes"],
        labels={"team": "a"},
        priority=3,
        ports=["8080:80", "53:53@host"],
        mounts=[Mount("/b", "/a", MountType.BIND, True, bind=BindOptions("shared")), "data:/data"],
        hosts=["192.0.2.7 db"],
        generic={"gpu": 2},
        healthcheck={"test": "true", "interval": 2},
        read_only=True,
        max_replicas_per_node=2,
        log_options={"max-size": "1m"},
        affinities={"node.labels.a==b": 5},
    )
    assert spec == changed(expected, {"dns_add": "192.0.2.53", "dns_search_add": "a.example"})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_env_files_are_literal_and_yield_to_env(tmp_path, monkeypatch, encoding: str) -> None:
    monkeypatch.setenv("FROM_SHELL", "yes")
    file = tmp_path / "app.env"
    file.write_bytes('# note\r\nA=1\r\nB="é $A"\r\nC=\r\nFROM_SHELL\r\nUNSET'.encode(encoding))
    env = created(f"-e A=2 --env-file {file} host").task.container.env
    assert sorted(env) == ["A=2", 'B="é $A"', "C=", "FROM_SHELL=yes"]
    file.write_text("A=1\nexport B=2\n")
    with pytest.raises(InvalidArgument, match=r"app\.env:2: a variable name contains white space"):
        created(f"--env-file {file} host")


def test_an_update_keeps_what_it_does_not_name() -> None:
    spec = created("-e A=1 --health-cmd true --cap-add CHOWN --cap-drop KILL --read-only host")
    given = values(update, "--env-add B=2 --health-retries 9 --cap-add KILL --no-read-only web")
    after = changed(spec, changes_of(given, spec.task.container)).task.container
    assert (after.env, after.read_only) == (("A=1", "B=2"), False)
    assert (after.healthcheck.test, after.healthcheck.retries) == (("CMD-SHELL", "true"), 9)
    assert (after.capability_add, after.capability_drop) == (("CHOWN", "KILL"), ())


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--mount type=bind,src=/a", "has no target"),
        ("--mount target=/a,colour=red", "no field 'colour'"),
        ("--mount target=/a,tmpfs-size=1m", "type volume cannot have tmpfs"),
        ("--mount target=/a,readonly=maybe", "true or false"),
        ("-p target=http", "invalid port"),
        ("--host db", "invalid host entry"),
        ("--no-healthcheck --health-retries 2", "conflicts"),
    ],
)
def test_invalid_flag_values_are_rejected(flags: str, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        created(f"{flags} host")
