"""Tokens, keys, addresses and names that were read from files may end with a newline."""

from __future__ import annotations

from pathlib import Path

import trio
from click.testing import CliRunner

from pyswarm import Cluster, Daemon, TlsNetwork
from pyswarm._api.daemon import HostConfig, open_host
from pyswarm._api.daemon.control import serving
from pyswarm._io.net.listener import parse_address
from pyswarm.ca import JoinToken, RootCA
from pyswarm.cli.commands import pyswarm
from pyswarm.model import NetworkSpec, ServiceSpec, service_spec
from support.swarms import executor


def from_file(text: str) -> str:
    return f" {text}\r\n"


async def test_init_and_join_arguments_may_end_with_a_newline() -> None:
    network = TlsNetwork()
    async with Cluster.init(
        network=network,
        executor=executor(),
        name=from_file("one"),
        listen_addr=from_file("127.0.0.1:0"),
        advertise_addr=from_file("127.0.0.1"),
        data_path_addr=from_file("127.0.0.1"),
        default_addr_pools=[from_file("10.20.0.0/16")],
    ) as first:
        assert first.node.name == "one"
        assert (await first.swarm()).default_addr_pools == ("10.20.0.0/16",)
        token = from_file(await first.join_token("worker"))
        async with Cluster.join(
            [from_file(first.addr)],
            token,
            network=network,
            executor=executor(),
            listen_addr=from_file("127.0.0.1:0"),
        ) as second:
            assert not second.is_manager


async def test_unlock_key_may_end_with_a_newline(tmp_path: Path) -> None:
    async with Cluster.init(state_dir=tmp_path / "a", autolock=True, executor=executor()) as one:
        key = from_file(await one.unlock_key())
        await one.backup(tmp_path / "backup")
    async with Cluster.open(tmp_path / "a", unlock_key=key, executor=executor()) as again:
        await again.wait_ready()
    backup, new = str(tmp_path / "backup"), str(tmp_path / "new")
    options = ["--unlock-key", key, "--advertise-addr", from_file("there")]
    result = await trio.to_thread.run_sync(
        CliRunner().invoke, pyswarm, ["restore", backup, new, *options]
    )
    assert result.exit_code == 0, result.output
    async with Cluster.open(new, unlock_key=key, executor=executor()) as restored:
        assert restored.addr == "there"


async def test_object_names_may_end_with_a_newline() -> None:
    async with Cluster.init(executor=executor()) as cluster:
        await cluster.secrets.create(from_file("key"), from_file("payload"))
        await cluster.networks.create(from_file("front"))
        await cluster.networks.create(NetworkSpec(name=from_file("back")))
        made = await cluster.services.create(
            from_file("web"),
            image=from_file("sleeper"),
            secrets=[from_file("key")],
            networks=[from_file("front")],
        )
        assert (made.name, made.spec.task.container.image) == ("web", "sleeper")
        assert (await cluster.services.get(from_file("web"))) == made
        assert [one.name for one in await cluster.services.list(name=from_file("we"))] == ["web"]
        again = await cluster.services.apply(ServiceSpec(from_file("web"), made.spec.task))
        assert again == made
        await cluster.secrets.rotate(from_file("key"), b"anew")
        await made.update(image=from_file("reader"), network_rm=[from_file("front")])
        assert made.spec.task.container.image == "reader" and not made.spec.task.networks


async def test_daemon_arguments_may_end_with_a_newline(tmp_path: Path) -> None:
    control = tmp_path / "control.sock"
    config = HostConfig(state_dir=tmp_path, executor=executor, name=from_file("one"))
    async with (
        Cluster.init(executor=executor(), listen_addr="127.0.0.1:0") as first,
        open_host(config) as host,
        serving(host, control, Cluster),
        Daemon.connect(from_file(f"unix://{control}")) as daemon,
    ):
        token = from_file(await first.join_token("manager"))
        here = from_file("127.0.0.1:0")
        await daemon.join(from_file(first.addr), token, listen_addr=here)
        assert (await daemon.cluster.nodes.get(from_file("one"))).name == "one"


def test_standalone_components_accept_a_trailing_newline() -> None:
    token = JoinToken.generate(RootCA.create(0.0))
    assert JoinToken.parse(from_file(str(token))) == token
    assert parse_address(from_file("tcp://127.0.0.1:1")) == parse_address("tcp://127.0.0.1:1")
    spec = service_spec(from_file("web"), command=["echo", "a\n"], env={"A": "a\n"})
    assert spec.name == "web"
    assert (spec.task.container.command, spec.task.container.env) == (("echo", "a\n"), ("A=a\n",))
