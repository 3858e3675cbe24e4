"""Every entry point refuses a request above a limit, by the limit's name, and changes nothing."""

from __future__ import annotations

import docker
import pytest
import trio

from pyswarm import AddService, Cluster, Daemon, MemoryNetwork
from pyswarm._api.control import frames, guard
from pyswarm._api.daemon import HostConfig, control, open_host
from pyswarm._api.docker_server.server import serve
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    IPAMConfig,
    IPAMOptions,
    NetworkAttachmentConfig,
    NetworkSpec,
    service_spec,
)
from pyswarm.model.rules import limits
from support.limits import PAGE, defined_limits, documented_limits
from support.swarms import executor

LARGE = "x" * 3_000_000
SERVICES = [
    (limits.REPLICAS, {"replicas": 10**9}),
    (limits.REPLICAS, {"mode": "replicated-job", "replicas": 10**6, "max_concurrent": 10**6}),
    (limits.COMPLETIONS, {"mode": "replicated-job", "replicas": 10**9, "max_concurrent": 1}),
    (limits.SPEC_BYTES, {"env": {"A": LARGE}}),
    (limits.SPEC_BYTES, {"labels": {"a": LARGE}}),
    (limits.PORTS, {"ports": ["1-65535:1-65535"]}),
    (limits.PORTS, {"ports": ["1-10000:1-10000"] * 1000}),
    (limits.VARIABLES, {"env": ["A=1"] * 20_001}),
    (limits.TEMPLATE_ACTIONS, {"env": ["A={{.Task.ID}}"] * 4097}),
    (limits.TEMPLATES, {"env": [f"A{number}={{{{.Task.ID}}}}" for number in range(257)]}),
    (limits.MOUNTS, {"mounts": [f"/m{number}" for number in range(4097)]}),
    (limits.NETWORKS, {"networks": ["unknown"] * 1025}),
    (limits.LABELS, {"labels": dict.fromkeys(map(str, range(20_001)), "")}),
    (limits.FILES, {"secrets": ["unknown"] * 4097}),
    (limits.ALIAS_CHARACTERS, {"networks": [NetworkAttachmentConfig("host", (LARGE[:70_000],))]}),
    (limits.CONSTRAINTS, {"constraints": ["node.role==worker"] * 1025}),
    (limits.CONSTRAINT_CHARACTERS, {"constraints": [f"node.id=={LARGE[:70_000]}"]}),
    (limits.PREFERENCES, {"preferences": ["spread=node.labels.a"] * 65}),
    (limits.LOG_DRIVER_BYTES, {"log_driver": "json-file", "log_options": {"tag": LARGE[:70_000]}}),
]


def refused(limit):
    return pytest.raises(InvalidArgument, match=f"{limit.quantity}: .* limit of {limit.maximum}")


async def test_python_api_enforces_limits_for_every_kind_of_object():
    async with Cluster.init(executor=executor()) as cluster:
        web = await cluster.services.create("web", image="sleeper", replicas=0)
        secret = await cluster.secrets.create("key", b"1")
        for limit, options in SERVICES:
            with refused(limit):
                await cluster.services.create("other", image="sleeper", **options)
        for limit, change in [
            (limits.REPLICAS, lambda: web.scale(100_001)),
            (limits.SPEC_BYTES, lambda: web.update(env_add={"A": LARGE * 10})),
            (limits.PORTS, lambda: web.update(publish_add=["1-10000:1-10000"] * 1000)),
            (limits.SPEC_BYTES, lambda: cluster.node.update(labels={"a": LARGE})),
            (limits.SPEC_BYTES, lambda: cluster.update(labels={"a": LARGE * 10})),
            (limits.CERTIFICATE_SECONDS, lambda: cluster.update(node_cert_expiry=1e15)),
            (limits.SPEC_BYTES, lambda: cluster.networks.create("n", labels={"a": LARGE})),
            (limits.SPEC_BYTES, lambda: cluster.configs.create("c", b"1", labels={"a": LARGE})),
            (limits.SPEC_BYTES, lambda: secret.update(labels={"a": LARGE})),
            (limits.REPLICAS, lambda: cluster.plan(scale={"web": 10**9})),
        ]:
            with refused(limit):
                await change()
        subnets = IPAMOptions(configs=(IPAMConfig(),) * 1025)
        with refused(limits.SUBNETS):
            await cluster.networks.create(NetworkSpec("n", ipam=subnets))
        with refused(limits.SPEC_BYTES):
            await cluster.plan(AddService(service_spec("other", image="a", env={"A": LARGE})))
        with refused(limits.REPLICAS):
            async with cluster.autoscale(web, min=10**9, max=10**9):
                pass
        with pytest.raises(InvalidArgument, match=r"surrogate U\+DCFF"):
            await cluster.networks.create("n", labels={"a": "\udcff"})
        assert [one.version for one in await cluster.services.list()] == [web.version]


@pytest.mark.parametrize(
    ("limit", "line"),
    [
        (limits.REPLICAS, "deploy: {replicas: 1000000000}"),
        (limits.PORTS, "ports: ['1-65535:1-65535']"),
        (limits.PORTS, "ports: ['1-65535:80']"),
        (limits.PORTS, "ports: ['1-16000:80', '127.0.0.1:20001-36000:80/udp']"),
        # The items are invalid, so the limit is only named if it is checked before they are read.
        (limits.PORTS, "ports: [x, '1-65535']"),
        (limits.MOUNTS, f"volumes: [{'[], ' * 4097}]"),
        (limits.NETWORKS, f"networks: [{'unknown, ' * 1025}]"),
    ],
    ids=lambda value: str(getattr(value, "quantity", value))[:30],
)
async def test_stack_deployment_enforces_limits(tmp_path, limit, line):
    file = tmp_path / "stack.yml"
    file.write_text(f"services:\n  web:\n    image: sleeper\n    {line}\n")
    async with Cluster.init(executor=executor()) as cluster:
        with refused(limit):
            await cluster.stacks.deploy("shop", file)
        assert not await cluster.services.list()


async def test_daemon_sockets_enforce_limits(tmp_path):
    config = HostConfig(state_dir=tmp_path, executor=executor, network=MemoryNetwork(), name="a")
    api = f"unix://{tmp_path}/api.sock"
    async with (
        open_host(config) as host,
        control.serving(host, tmp_path / "control.sock", Cluster),
        Daemon.connect(f"unix://{tmp_path}/control.sock") as daemon,
        trio.open_nursery() as nursery,
    ):
        await daemon.init()
        services = daemon.cluster.services
        with refused(limits.REPLICAS):
            await services.create("web", image="sleeper", replicas=10**9)
        with refused(limits.MOUNTS):  # before the client parses them
            await services.create("web", image="sleeper", mounts=[""] * 4097)
        with refused(frames.CALL_BYTES):
            await services.create("web", image="sleeper", env={"A": LARGE * 2})
        with pytest.raises(InvalidArgument, match="surrogate"):
            await services.create("web", image="sleeper", env={"A": "\udcff"})
        with pytest.raises(TypeError, match="replica"):
            await services.create("web", image="sleeper", replica=2)

        def create(replicas, container):
            with docker.APIClient(api, version="1.44") as client:
                task = {"ContainerSpec": {"Image": "sleeper", **container}}
                client.create_service(task, "web", mode={"Replicated": {"Replicas": replicas}})

        await nursery.start(serve, host, [api])
        for replicas, container, message in [
            (10**9, {}, "400 .*too many replicas"),
            (1, {"Mounts": ["invalid"] * 4097}, "400 .*too many mounts"),
        ]:
            with pytest.raises(docker.errors.APIError, match=message):
                await trio.to_thread.run_sync(create, replicas, container)
        assert not await services.list()  # over the same connection
        nursery.cancel_scope.cancel()


def test_the_manual_lists_every_limit():
    # The table of a credential's limits has another form.
    of_credentials = ("pyswarm._core.node.coordination.access", guard.__name__)
    defined = [one for one, module in defined_limits().items() if module not in of_credentials]
    assert documented_limits(PAGE.read_text()) == {
        one.quantity.lower(): one.maximum for one in (*defined, guard.LONG_ANSWERS)
    }
