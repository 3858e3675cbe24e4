"""Files that were written for ``docker compose``: its own keys, and where it reads differently."""

from __future__ import annotations

import errno

import pytest

from pyswarm import Cluster, InvalidArgument, ReplicatedJob, RestartCondition
from pyswarm.cli.output import yaml_of
from pyswarm.compose import load_stack, merge_files
from pyswarm.compose.files import ProjectFiles
from pyswarm.executors import CallableExecutor
from pyswarm.model import PortConfig

MAIN = "/app/compose.yaml"


def sources(text, files=(), env=(), **options):
    contents = {MAIN: text, **dict(files)}

    def read(path):
        if path not in contents:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return contents[path].encode()

    return {"files": [MAIN], "env": dict(env), "read": read, **options}


def load(text, files=(), env=(), **options):
    """Load a stack, and check that its merged form means the same."""
    given = sources(text, files, env, **options)
    stack = load_stack("s", **given)
    merged = load_stack("s", **sources(yaml_of(merge_files(**given)), files))
    assert (merged.services, merged.after) == (stack.services, stack.after)
    return stack


def app(keys, more="", **options):
    return load(f"services:\n  app: {{image: x, {keys}}}\n{more}", **options).services["s_app"]


def refusal(text, **options):
    with pytest.raises(InvalidArgument) as refused:
        load(text, **options)
    return str(refused.value)


@pytest.mark.parametrize(
    ("short", "long"),
    [
        (
            "mem_limit: 256m, cpus: 0.5, pids_limit: 50",
            "deploy: {resources: {limits: {memory: 256m, cpus: '0.50', pids: 50}}}",
        ),
        ("cpu_quota: 25000, cpu_period: 50000", "cpus: 0.5"),
        ("cpus: 0.5, deploy: {resources: {limits: {cpus: '0.50'}}}", "cpus: 0.5"),
        ("mem_reservation: 1g", "deploy: {resources: {reservations: {memory: 1g}}}"),
        ("pids_limit: -1, tty: true", "tty: true"),
        ("ports: [{target: 80, published: 8000-8002}]", "ports: ['8000-8002:80']"),
        ("extra_hosts: {a: [10.0.0.1, '[::1]']}", "extra_hosts: ['a=10.0.0.1', 'a=::1']"),
        ("scale: 3", "deploy: {replicas: 3}"),
        ("tmpfs: /run", "volumes: [{type: tmpfs, target: /run}]"),
        (
            "tmpfs: ['/run:size=1m,mode=755,noexec']",
            "volumes: [{type: tmpfs, target: /run, tmpfs: {size: 1m, mode: 755}}]",
        ),
        ("shm_size: 1g", "volumes: [{type: tmpfs, target: /dev/shm, tmpfs: {size: 1g}}]"),
    ],
)
def test_a_service_level_key_means_what_its_stack_form_does(short, long):
    assert app(short) == app(long)


def test_compose_only_keys_are_translated():
    task = app(
        "mem_limit: 1g, memswap_limit: 3g, mem_swappiness: 0, dns_opt: [use-vc], "
        "platform: linux/arm64, volume_driver: nfs, volumes: [/data], label_file: labels, "
        "security_opt: ['no-new-privileges:true', 'label=type:t', seccomp=p.json, "
        "apparmor=unconfined]",
        files={"/app/p.json": "{}", "/app/labels": "team=shop"},
    ).task
    container, privileges = task.container, task.container.privileges
    assert (task.resources.swap_bytes, task.resources.memory_swappiness) == (2 << 30, 0)
    assert container.dns.options == ("use-vc",) and container.labels["team"] == "shop"
    assert [one.architecture for one in task.placement.platforms] == ["arm64"]
    assert container.mounts[0].volume.driver == "nfs"
    assert privileges.no_new_privileges and privileges.selinux_context.type == "t"
    assert (privileges.seccomp_profile, privileges.apparmor_mode) == (b"{}", "disabled")


@pytest.mark.parametrize(
    ("keys", "says"),
    [
        ("mem_limit: 1g, deploy: {resources: {limits: {memory: 2g}}}", "different values"),
        ("memswap_limit: 1g", "needs a memory limit"),
        ("network_mode: 'service:app'", "would not be confined"),
        ("ports: [{target: 80, published: 9-8}]", "is not a port"),
        ("ports: [{target: 80, published: 1-65535}]", "too many published ports"),
        ("healthcheck: {test: a, disable: true}", "contradict"),
        ("enviroment: !reset null", "did you mean 'environment'"),
        ("user: '${USER!}'", "${USER is followed by an unknown operator"),
        ("extends: app", "circular"),
        ("extends: apq", "did you mean 'app'"),
        ("extends: {file: gone.yml, service: a}", "/app/gone.yml: no such file"),
        ("volumes_from: ['container:c']", "not a service of this stack"),
    ],
)
def test_unsupported_keys_are_rejected_with_their_line(keys, says):
    raw = refusal(f"services:\n  app: {{image: x, {keys}}}")
    assert raw.startswith(f"{MAIN}:2: services.app") and says in raw and "\n" not in raw


def test_a_file_is_parsed_once_however_many_services_extend_it(monkeypatch):
    parsed, parse = [], ProjectFiles._parse
    monkeypatch.setattr(ProjectFiles, "_parse", lambda *args: parsed.append(1) or parse(*args))

    def count(size):
        parsed.clear()
        services = (f"s{n}: {{extends: {{file: base.yml, service: a}}}}" for n in range(size))
        load(f"services: {{{', '.join(services)}}}", {"/app/base.yml": "services: {a: {image: x}}"})
        return len(parsed)

    assert count(9) == count(1)


def test_extends_merges_and_keeps_the_paths_of_the_other_file():
    common = """
services:
  root: {image: base, environment: {A: "1", B: "1"}, volumes: ["./conf:/conf"], dns: [1.1.1.1]}
  web: {extends: root, env_file: web.env}
"""
    stack = load(
        """
version: "2.4"
services:
  one: {extends: {file: lib/common.yml, service: web}, environment: {B: "2"}}
  two: {extends: one, dns: !override [9.9.9.9], environment: {A: !reset null}}
""",
        {"/app/lib/common.yml": common, "/app/lib/web.env": "C=3"},
    )
    one, two = (spec.task.container for spec in stack.services.values())
    assert (one.env, one.mounts[0].source) == (("A=1", "B=2", "C=3"), "/app/lib/conf")
    assert (one.dns.nameservers, two.dns.nameservers) == (("1.1.1.1",), ("9.9.9.9",))


def test_a_service_can_disable_the_health_check_that_it_inherits():
    more = "  base: {image: x, healthcheck: {test: a}}"
    spec = app("extends: base, healthcheck: {disable: true}", more)
    assert spec.task.container.healthcheck.test == ("NONE",)


def test_a_later_file_can_discard_the_env_file_of_an_included_project():
    files = {
        "/db/compose.yml": "services: {a: &a {image: x, env_file: db.env}, b: *a}",
        "/db/db.env": "FROM=db",
        "/app/db.env": "OWN=app",
    }
    text = "include: [../db/compose.yml]\nservices: {b: {env_file: !override db.env}}"
    found = [spec.task.container.env for spec in load(text, files).services.values()]
    assert found == [("FROM=db",), ("OWN=app",)]


def test_the_env_file_of_an_inactive_service_need_not_exist():
    assert app("tty: true", "  debug: {image: x, profiles: [dev], env_file: gone.env}")


def test_an_included_project_has_its_own_folder_and_variables():
    files = {
        "/db/compose.yml": "services: {db: {image: 'pg:$TAG', secrets: [key]}}\n"
        "secrets: {key: {file: key}}",
        "/db/.env": "TAG=16",
        "/db/key": "tulip",
    }
    text = (
        "include: [../db/compose.yml]\nservices: {web: {image: 'web:${TAG:-1}', depends_on: [db]}}"
    )
    stack = load(text, files, dialect="compose")
    assert [one.task.container.image for one in stack.services.values()] == ["pg:16", "web:1"]
    assert stack.secret_data == {"s_key": b"tulip"}
    assert "circular" in refusal("include: [compose.yaml]")
    twice = {"/app/a.yml": "services: {a: {image: a}}", "/app/b.yml": "services: {a: {image: b}}"}
    assert "defines services.a differently" in refusal("include: [a.yml, b.yml]", files=twice)


def test_includes_that_double_at_each_level_are_refused():
    files = {f"/app/{n}": f"include: ['{n + 1}', '{n + 1}']" for n in range(25)}
    assert "more than 2000 files" in refusal("include: ['0']", files={**files, "/app/25": "{}"})


def test_profiles_select_services():
    text = "services: {app: {image: x}, reset: {image: x, profiles: [tools, ci]}}"
    assert list(load(text).services) == ["s_app"]
    for options in ({"profiles": ["ci"]}, {"profiles": "*"}, {"env": {"COMPOSE_PROFILES": "a,ci"}}):
        assert list(load(text, **options).services) == ["s_app", "s_reset"]
    assert "--profile tools" in refusal(text.replace("x}", "x, depends_on: [reset]}", 1))


def test_a_service_whose_completion_is_awaited_is_a_job():
    stack = load("""
services:
  setup: {image: x, restart: "no"}
  app: {image: x, depends_on: {setup: {condition: service_completed_successfully}}}
""")
    setup = stack.services["s_setup"]
    assert isinstance(setup.mode, ReplicatedJob)
    assert setup.task.restart.condition is RestartCondition.NONE
    assert (stack.after, stack.warnings) == ({"s_app": {"s_setup": "completed"}}, ())


def test_network_modes_links_and_shared_volumes_are_translated():
    assert app("network_mode: none").task.networks == ()
    assert [one.target for one in app("network_mode: host").task.networks] == ["host"]
    more = "  b: {image: x, links: ['app:db'], volumes_from: ['app:ro']}\nvolumes: {data: {}}"
    stack = load(f"services:\n  app: {{image: x, volumes: ['data:/data']}}\n{more}")
    assert stack.services["s_app"].task.networks[0].aliases == ("db", "app")
    (mount,) = stack.services["s_b"].task.container.mounts
    assert (mount.source, mount.read_only) == ("s_data", True)


@pytest.mark.parametrize(
    ("keys", "files", "as_stack", "as_compose"),
    [
        ("env_file: e", {"/app/e": "\nA=tulip # new"}, "tulip # new", "tulip"),
        ("env_file: e", {"/app/e": 'A="1"'}, '"1"', "1"),
        ("env_file: e", {"/app/e": 'A="x\ny"'}, '"x', "x\ny"),
        ("environment: {A: '${B:-no}'}", {"/app/.env": "B=tulip"}, "no", "tulip"),
        ("environment: {A: '${B:-$SET}'}", {}, "$SET", "yes"),
        ("environment: {A: '${B:-$$host}'}", {}, "$$host", "$host"),
    ],
)
def test_a_named_dialect_decides_a_value_without_a_warning(keys, files, as_stack, as_compose):
    text, env = f"services:\n  app: {{image: x, {keys}}}", {"SET": "yes", "A": "shell"}
    for dialect, expected in (("stack", as_stack), ("compose", as_compose)):
        stack = load(text, files, env, dialect=dialect)
        assert stack.services["s_app"].task.container.env == (f"A={expected}",)
        assert stack.warnings == ()


def test_serious_warnings_come_first_and_harmless_ones_share_a_line():
    first, second, last = load("""
services:
  a: {image: x, container_name: a, expose: [80], build: .}
  b: {image: x, container_name: b, network_mode: none}
""").warnings
    assert "internal: true" in first and "build" in second
    assert last.endswith("container_name (2), expose (1)")


def test_a_missing_secret_file_can_be_a_warning():
    given = sources("services: {a: {image: x}}\nsecrets: {key: {file: key}}")
    (warning,) = load_stack("s", **given, require_contents=False).warnings
    assert "/app/key: no such file" in warning


async def test_stack_deployed_by_the_docker_cli_shows_no_difference(tmp_path):
    file = tmp_path / "compose.yaml"
    file.write_text("services: {app: {image: x, tmpfs: /run}}")
    stack = load_stack("s", **sources(file.read_text()))
    async with Cluster.init(executor=CallableExecutor({})) as cluster:
        await cluster.networks.create(stack.networks["s_default"])
        await cluster.services.create(stack.docker_services["s_app"])
        changes = await cluster.stacks.diff("s", file)
        assert not changes and "without the keys that it drops" in changes.warnings[0]
        assert await cluster.stacks.diff("s", file, dialect="compose")


def test_a_mount_adds_labels_to_its_volume():
    named = "{source: data, target: /a, volume: {labels: [own=1]}}"
    spec = app(
        f"volumes: [{named}, {{target: /b, volume: {{labels: {{own: 2}}}}}}]",
        "volumes: {data: {labels: {shared: x}}}",
    )
    assert [mount.volume.labels for mount in spec.task.container.mounts] == [
        {"own": "1", "shared": "x", "com.docker.stack.namespace": "s"},
        {"own": "2"},
    ]


def test_pull_refresh_after_is_ignored_with_a_warning():
    [warning] = load("services: {app: {image: x, pull_refresh_after: 12h}}").warnings
    assert "pull_refresh_after" in warning


@pytest.mark.parametrize("more", ["", ", image: {subpath: a}"])
def test_an_image_mount_is_refused_with_an_alternative(more):
    mount = f"{{type: image, source: assets, target: /a{more}}}"
    assert "copy the files" in refusal(f"services: {{app: {{image: x, volumes: [{mount}]}}}}")


@pytest.mark.parametrize(
    "port",
    ['"127.0.0.1:81:80"', '"[::1]:81:80"', "{host_ip: 127.0.0.1, published: 81, target: 80}"],
)
def test_a_port_keeps_its_loopback_address_and_no_other(port):
    [spec] = load(f"services: {{a: {{image: x, ports: [{port}]}}}}").services.values()
    assert spec.endpoint.ports == (PortConfig(80, 81, is_loopback=True),)
    with pytest.raises(InvalidArgument, match=r"only at 192\.0\.2\.1"):
        other = port.replace("127.0.0.1", "192.0.2.1").replace("[::1]", "192.0.2.1")
        load(f"services: {{a: {{image: x, ports: [{other}]}}}}")
