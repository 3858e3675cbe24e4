"""A file whose variables depend on the dialect is refused until the caller names one."""

import pytest

from pyswarm.compose import load_stack
from pyswarm.errors import InvalidArgument
from pyswarm.model import RestartCondition


def load(settings, files=None, env=None, **options):
    files = {"stack.yml": f"services:\n  app: {{image: x, {settings}}}", **(files or {})}
    contents = {f"/shop/{name}": text.encode() for name, text in files.items()}
    paths = [path for path in contents if path.endswith(".yml")]
    stack = load_stack("shop", paths, env=env or {}, read=contents.__getitem__, **options)
    return [spec.task for spec in stack.services.values()]


@pytest.mark.parametrize(
    ("settings", "files"),
    [
        ("environment: {A: '${A}'}", {".env": "A=s3cret"}),
        ("user: '${A:-guest}'", {".env": "A=s3cret"}),
        ("environment: [A]", {".env": "A=s3cret"}),
        ("env_file: a.env", {".env": "A=s3cret", "a.env": "A"}),
        ("env_file: a.env", {"a.env": "A='s3cret'"}),
        ("env_file: a.env", {"a.env": "A=s3cret # until Monday"}),
        ("label_file: a.env", {"a.env": "A='s3cret'"}),
        ("environment: {A: '${A:-$$s3cret}'}", {}),
        ("environment: {A: '${COMPOSE_PROJECT_NAME}'}", {}),
        ("environment: [A=1]", {"2.yml": "services: {app: {env_file: a}}", "a": "A=s3cret"}),
        ("profiles: [debug]", {".env": "COMPOSE_PROFILES=debug"}),
    ],
)
def test_a_variable_that_depends_on_the_dialect_needs_one(settings, files):
    with pytest.raises(InvalidArgument, match=r"\.yml.*differently.*--dialect") as caught:
        load(settings, files)
    assert "s3cret" not in f"{caught.value} {caught.value.details}"
    assert load(settings, files, dialect="stack") != load(settings, files, dialect="compose")


@pytest.mark.parametrize(
    ("settings", "files", "env"),
    [
        ("environment: {A: '${A}'}", {".env": "B=1"}, {}),
        ("environment: {A: '${A}'}", {".env": "A=1"}, {"A": "2"}),
        ("environment: {A: '${A:-1}'}", {".env": "A=1"}, {}),
        ("environment: {A: '${A}'}", {".env": "not a variable"}, {"A": "2"}),
        ("env_file: a.env, environment: [A=2]", {"a.env": "A='1'"}, {}),
        ("env_file: a.env", {"a.env": "A='unclosed"}, {}),
        ("env_file: [{path: a.env, format: raw}]", {"a.env": "A='1'"}, {}),
    ],
)
def test_a_file_with_one_meaning_needs_no_dialect(settings, files, env):
    assert load(settings, files, env) == load(settings, files, env, dialect="stack")


@pytest.mark.parametrize("dialect", [None, "stack", "compose"])
def test_an_empty_variable_and_no_restart_hold_in_every_dialect(dialect):
    settings = "restart: 'no', environment: {A: '', B: null}, env_file: a.env"
    (task,) = load(settings, {"a.env": "C="}, dict.fromkeys("ABC", "shell"), dialect=dialect)
    assert sorted(task.container.env) == ["A=", "B=shell", "C="]
    assert task.restart.condition is RestartCondition.NONE


@pytest.mark.parametrize("test", [("TCP", "80"), ("HTTP", "80", "/health")])
def test_a_probe_needs_no_cmd(test):
    (task,) = load(f"healthcheck: {{test: [{', '.join(test)}]}}")
    assert task.container.healthcheck.test == test


def test_a_health_check_without_cmd_is_refused():
    with pytest.raises(InvalidArgument, match="begin it with CMD"):
        load("healthcheck: {test: [curl, localhost]}")
