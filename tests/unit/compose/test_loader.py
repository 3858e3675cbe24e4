"""Loading stack files: errors, warnings, start order and unusual files."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from pyswarm._base.document.reader import SIZE_MAX
from pyswarm.compose import Stack, load_stack, merge_files
from pyswarm.errors import InvalidArgument


def read(*texts: str | bytes, env: Mapping[str, str] | None = None, **files: str | bytes) -> Stack:
    """Load the stack ``shop`` from ``texts``. ``files`` are beside them, with ``_`` for a dot."""
    named = {f"/s/{number}.yml": text for number, text in enumerate(texts, 1)}
    beside = {f"/s/{name.replace('_', '.')}": text for name, text in files.items()}

    def content(path: str) -> bytes:
        text = (named | beside).get(path)
        if text is None:
            raise FileNotFoundError(2, "No such file or directory")
        return text.encode() if isinstance(text, str) else text

    return load_stack("shop", list(named), env=env or {}, read=content)


def mistakes(*texts: str | bytes, env: Mapping[str, str] | None = None, **files: str) -> list[str]:
    """Return the lines of the error for an invalid stack."""
    with pytest.raises(InvalidArgument) as refused:
        read(*texts, env=env, **files)
    return str(refused.value).replace("/s/", "").split("\n")


def test_all_errors_are_reported_at_once() -> None:
    text = """
services:
  web:
    imge: nginx
    ports: ["80:80", "99999:1"]
    deploy: {replicas: many, resources: {limits: {memory: 1 gig}}}
  db:
    image: db
    networks: [back]
    environment: {PASSWORD: "a$"}
volume: {}
"""
    assert mistakes(text) == [
        "1.yml:4: services.web.imge: unknown key, did you mean 'image'?",
        "1.yml:5: services.web.ports[1]: invalid port: '99999:1': ports are 1 to 65535",
        "1.yml:6: services.web.deploy.replicas: 'many' is not a whole number",
        "1.yml:6: services.web.deploy.resources.limits.memory: invalid size: '1 gig' "
        '(write it like "512M" or "1GiB")',
        "1.yml:9: services.db.networks[0]: there is no network 'back' "
        "(add it to the top-level 'networks:')",
        "1.yml:10: services.db.environment.PASSWORD: the $ at its end does not begin a variable "
        "(write $$ for a literal $)",
        "1.yml:11: volume: unknown key, did you mean 'volumes'?",
    ]


def test_cross_reference_errors_include_file_and_line() -> None:
    first = """services:
  a:
    image: x
    networks: [front]
    secrets: [key]
    volumes: ["data:/v"]
"""
    second = "services:\n  b: {command: run}\nnetworks: {frnt: }\nsecrets: {kee: {}}\n"
    assert [line.partition(" (")[0] for line in mistakes(first, second)] == [
        "1.yml:4: services.a.networks[0]: there is no network 'front', did you mean 'frnt'?",
        "1.yml:5: services.a.secrets[0]: there is no secret 'key', did you mean 'kee'?",
        "1.yml:6: services.a.volumes[0]: there is no volume 'data'",
        "2.yml:2: services.b: 'image' is missing",
        "2.yml:4: secrets.kee: there is no 'file'",
    ]


def test_error_in_an_anchor_is_reported_once() -> None:
    text = """
x-base: &base {image: x, deploy: {replicas: -2}, build: .}
services: {a: *base, b: *base, c: {<<: *base, user: z}}
"""
    assert mistakes(text) == ["1.yml:2: services.a.deploy.replicas: '-2' is not a whole number"]
    assert len(read(text.replace("-2", "2")).warnings) == 1


def test_a_secret_is_in_no_error_and_no_repr() -> None:
    text = "services: {a: {image: x, environment: [{PASSWORD: hidden}]}}"
    assert "hidden" not in mistakes(text)[0]
    stack = read("secrets: {s: {content: hidden}}\nconfigs: {c: {content: hidden}}")
    assert stack.secret_data == {"shop_s": b"hidden"}
    assert "hidden" not in repr(stack)


def test_keys_unsupported_in_swarm_mode_produce_warnings() -> None:
    stack = read("services:\n  a:\n    image: x\n    container_name: y\n")
    assert [warning.partition("; ")[0] for warning in stack.warnings] == [
        "these keys have no effect in a swarm, and are ignored: container_name (1)",
    ]


# -- the order of the first start

FOUR = """
services:
  web: {{image: x, depends_on: {web}}}
  api: {{image: x, depends_on: {api}}}
  job: {{image: x, deploy: {{mode: replicated-job}}}}
  db: {{image: x, restart: always}}
"""


def test_services_come_after_those_that_they_wait_for() -> None:
    until = "{job: {condition: service_completed_successfully}, db: {condition: service_healthy}}"
    stack = read(FOUR.format(web="[api, db]", api=until))
    assert list(stack.services) == ["shop_job", "shop_db", "shop_api", "shop_web"]
    assert stack.after == {
        "shop_api": {"shop_job": "completed", "shop_db": "healthy"},
        "shop_web": {"shop_api": "started", "shop_db": "started"},
    }
    assert not stack.warnings


@pytest.mark.parametrize(
    ("web", "api", "says"),
    [
        ("[api]", "[web]", "wait for each other"),
        ("[web]", "[]", "wait for each other"),
        ("[cache]", "[]", "there is no service 'cache'"),
    ],
)
def test_unsatisfiable_dependencies_are_dropped(web: str, api: str, says: str) -> None:
    stack = read(FOUR.format(web=web, api=api))
    assert len(stack.services) == 4
    assert len(stack.warnings) == 1 and says in stack.warnings[0]
    assert sum(map(len, stack.after.values())) == (1 if api == "[web]" else 0)


@pytest.mark.parametrize(
    ("name", "says"),
    [("db", "never completes"), ("migrat", "there is no service"), ("web", "wait for each other")],
)
def test_a_wait_for_a_completion_is_never_dropped(name: str, says: str) -> None:
    web = f"{{{name}: {{condition: service_completed_successfully}}}}"
    with pytest.raises(InvalidArgument, match=says):
        read(FOUR.format(web=web, api="[]"))


def test_missing_optional_dependency_produces_no_warning() -> None:
    assert not read(FOUR.format(web="{cache: {required: false}}", api="[]")).warnings


# -- files


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
def test_files_load_in_any_encoding_and_line_ending(encoding: str) -> None:
    text = "services:\r\n  web:\r\n    image:\tx\r\n    labels: {a: ü}\r\n"
    spec = read(text.encode(encoding)).services["shop_web"]
    assert spec.task.container is not None
    assert spec.task.container.labels["a"] == "ü"


def test_a_second_document_is_refused() -> None:
    with pytest.raises(InvalidArgument, match=r"1\.yml:3: a second YAML document"):
        read("services: {a: {image: x}}\n---\nservices: {b: {image: x}}\n")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "1.yml: the file is empty"),
        ("- a", "1.yml:1: ['a'] is not a mapping"),
        ("version: '1'\nservices: {a: {image: x}}", "1.yml:1: version: version 1 is not"),
        ("services: {a: {image: x, env_file: no.env}}", "a.env_file: no.env: no such file"),
        (
            "services: {a: {image: x, env_file: a.env}}",
            "a.env:2: a variable name contains white space",
        ),
        ("secrets: {a: {}}", "1.yml:1: secrets.a: there is no 'file'"),
        ("secrets: {a: {environment: B}}", "secrets.a.environment: variable B is not set"),
        ("secrets: {a: {file: x, content: y}}", "secrets.a: 'file' and 'content' contradict"),
    ],
)
def test_invalid_files_are_rejected_with_a_reason(text: str, says: str) -> None:
    (line,) = mistakes(text, a_env="A=1\nB C=2")
    assert says in line


def test_endless_file_is_rejected_at_the_size_limit() -> None:
    files: Mapping[str, bytes] = {
        "/s/1.yml": b"secrets: {a: {file: zero}}",
        "/s/zero": bytes(SIZE_MAX + 1),
    }
    with pytest.raises(InvalidArgument, match=r"/s/zero is larger than 32 MiB"):
        load_stack("shop", ["/s/1.yml"], env={}, read=files.__getitem__)


def test_later_file_can_override_and_remove_values() -> None:
    first = """
services:
  a: {image: x, ports: ["80:80"], labels: {a: b}, environment: {A: 1, B: 2}, command: run}
"""
    later = """
services:
  a: {ports: !override ["81:80"], labels: !reset null, environment: {C: 3}, command: !reset []}
"""
    spec = read(first, later).services["shop_a"]
    assert spec.endpoint is not None and spec.task.container is not None
    assert [port.published_port for port in spec.endpoint.ports] == [81]
    assert "a" not in spec.task.container.labels
    assert spec.task.container.env == ("A=1", "B=2", "C=3")
    assert not spec.task.container.args


def test_later_file_can_reset_the_restart_policy() -> None:
    files = {
        "/1.yml": b"services: {web: {image: a, restart: always}}",
        "/2.yml": b"services: {web: {restart: 'no'}}",
    }
    read = files.__getitem__
    stack = load_stack("shop", [*files], env={}, read=read)
    assert stack.services["shop_web"].task.restart.condition.value == "none"
    assert merge_files([*files], env={}, read=read)["services"]["web"]["restart"] == "no"


@pytest.mark.parametrize(
    ("number", "text"),
    [("1.50", "1.5"), ("1000000.0", "1e+06"), ("0.00001", "1e-05")],
)
def test_a_float_in_the_environment_is_written_as_in_go(number: str, text: str) -> None:
    stack = read(f"services: {{web: {{image: nginx, environment: {{LIMIT: {number}}}}}}}")
    container = stack.services["shop_web"].task.container
    assert container is not None
    assert container.env == (f"LIMIT={text}",)
