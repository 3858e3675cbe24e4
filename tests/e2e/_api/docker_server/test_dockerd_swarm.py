"""``Cluster.connect`` on a real dockerd in swarm mode, read, explained, planned and changed."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import docker
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from pyswarm import Cluster
from pyswarm._api.sdk import Blocked, Converged
from pyswarm._api.sdk.backends.docker.backend import DockerBackend
from pyswarm.errors import (
    AlreadyExists,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    SwarmError,
    Unavailable,
    Unimplemented,
)
from pyswarm.model import Grants
from support.engines import IMAGE, PROFILE, EngineProcess, engine
from support.registries import NEEDS_REGISTRY, REGISTRY, push, registry
from support.sshserver import HAS_SSHD, NEEDS_SSHD, ssh_server
from support.swarms import free_ports, one_node

pytestmark = pytest.mark.release

SLEEP: Any = {"image": IMAGE, "command": ["sleep", "600"], "stop_signal": "SIGKILL"}
PATIENCE_S = 120


class Certificates:
    """A certificate authority that writes client directories in the docker CLI's layout."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.key, self.name = ec.generate_private_key(ec.SECP256R1()), x509.Name([])
        self.authority = self.issue("authority", "", is_authority=True)

    def issue(self, cn: str, place: str, *, days: int = 2, is_authority: bool = False) -> Path:
        """Write ``cert.pem``, ``key.pem`` and ``ca.pem``. Negative ``days`` mean expired."""
        folder = self.folder / (place or cn)
        folder.mkdir(parents=True)
        subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, cn)])
        key = self.key if is_authority else ec.generate_private_key(ec.SECP256R1())
        self.name = subject if is_authority else self.name
        now = datetime.now(UTC)
        builder = (
            x509.CertificateBuilder(self.name, subject, key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=5))
            .not_valid_after(now + timedelta(days=days))
            .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
            .add_extension(
                x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), False
            )
        )
        data = builder.sign(self.key, SHA256()).public_bytes(Encoding.PEM)
        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (folder / "cert.pem").write_bytes(data)
        (folder / "key.pem").write_bytes(secret)
        root = data if is_authority else (self.authority / "cert.pem").read_bytes()
        (folder / "ca.pem").write_bytes(root)
        return folder


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def port() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def dockerd(authority: Certificates, port: int) -> Iterator[EngineProcess]:
    own = authority.issue("127.0.0.1", "server")
    tls = (f"--tlscacert={own}/ca.pem", f"--tlscert={own}/cert.pem", f"--tlskey={own}/key.pem")
    options = ("--tlsverify", *tls, "-H", f"tcp://127.0.0.1:{port}")
    with engine("docker", options=options) as one:
        body = {"ListenAddr": "127.0.0.1:0", "AdvertiseAddr": "127.0.0.1"}
        one.ask("POST", "/swarm/init", None, body)
        yield one
        one.ask("POST", "/swarm/leave", {"force": True})


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    return request.node.name.removeprefix("test_")[:40].replace("_", "-").strip("-")


async def test_create_scale_and_wait(dockerd: EngineProcess, name: str) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        web = await swarm.services.create(name, **SLEEP, replicas=2)
        assert isinstance(await web.wait_converged(timeout=PATIENCE_S), Converged)
        assert isinstance(await web.scale(3).wait_converged(timeout=PATIENCE_S), Converged)
        assert len(await web.running()) == 3
        await web.update(env={"A": "1"})
        outcome = await web.wait_converged(timeout=PATIENCE_S)
        assert isinstance(outcome, Converged)
        assert all("A=1" in task.spec.container.env for task in outcome.tasks)
        assert await swarm.check() == []
        await web.remove()
        with pytest.raises(NotFound):
            await web.refresh()


async def test_creating_a_network_that_another_client_removes_at_once_raises_not_found(
    dockerd: EngineProcess, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = DockerBackend._send

    async def send_and_remove(self, call):
        document = await send(self, call)
        dockerd.ask("DELETE", f"/networks/{document['Id']}")
        return document

    monkeypatch.setattr(DockerBackend, "_send", send_and_remove)
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        with pytest.raises(NotFound):
            await swarm.networks.create(name)


@pytest.mark.skipif(PROFILE == "next", reason="Docker 29 needs API 1.44")
async def test_client_works_with_the_api_of_docker_1_12(
    dockerd: EngineProcess, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The installed engine still supports that API version."""
    monkeypatch.setenv("DOCKER_API_VERSION", "1.24")
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        network = await swarm.networks.create(name)
        web = await swarm.services.create(name, **SLEEP, networks=[name])
        assert isinstance(await web.wait_converged(timeout=PATIENCE_S), Converged)
        assert [one.target for one in web.spec.task.networks] == [network.id]
        await web.update(env=["A=1"])
        await web.rollback()
        assert web.spec.task.container.env == ()
        assert len((await swarm.plan(scale={name: 3})).placement.assignments) == 2
        assert await swarm.explain(name) and await swarm.check() == []
        assert (await swarm.secrets.list(), await swarm.configs.list()) == ([], [])
        with pytest.raises(Unimplemented, match=r"no secrets: its API is 1\.24"):
            await swarm.secrets.create(name, "s3cret")
        await web.remove()
    monkeypatch.setenv("DOCKER_API_VERSION", "old")
    with pytest.raises(InvalidArgument, match="DOCKER_API_VERSION"):
        async with Cluster.connect(dockerd.address):
            pass


async def test_explain_reports_why_a_task_is_not_running(dockerd: EngineProcess, name: str) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        constraints = ["node.labels.disk==ssd"]
        web = await swarm.services.create(name, **SLEEP, constraints=constraints, replicas=2)
        outcome = await web.wait_converged(timeout=PATIENCE_S, check=False)
        assert isinstance(outcome, Blocked)
        assert outcome.reason == "no suitable node (scheduling constraints not satisfied on 1 node)"
        [first, _] = explained = await swarm.explain(name)
        assert str(explained).count("needs node.labels.disk==ssd") == 2
        assert first.reason == outcome.reason  # dockerd's own message
        node = await swarm.nodes.get("self")
        await node.label(disk="ssd")
        assert isinstance(await web.wait_converged(timeout=PATIENCE_S), Converged)
        plan = await swarm.plan(drain=node.id, scale={name: 3})
        assert len(plan.stopped) == 2 and len(plan.unmet) == 3
        assert (await node.refresh()).spec.availability.name == "ACTIVE"  # nothing was touched
        assert (await swarm.plan()).changes == ()
        await web.remove()
        await node.label(disk=None)


async def test_read_only_connection_rejects_writes(dockerd: EngineProcess, name: str) -> None:
    async with Cluster.connect(dockerd.address) as swarm:
        with pytest.raises(PermissionDenied, match="read-only") as caught:
            await swarm.services.create(name, image=IMAGE)
        assert "write=True" in caught.value.hint
        [node] = await swarm.nodes.list()
        with pytest.raises(PermissionDenied):
            await node.drain()


async def test_secrets_configs_and_networks_are_managed_on_dockerd(
    dockerd: EngineProcess, name: str
) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        secret = await swarm.secrets.create(name, "s3cret", labels={"a": "b"})
        config = await swarm.configs.create(name, "text")
        network = await swarm.networks.create(name, subnet="10.77.0.0/24", attachable=True)
        assert (await config.data(), network.subnets) == (b"text", ("10.77.0.0/24",))
        await secret.update(labels={"c": "d"})
        assert (await swarm.secrets.get(name)).spec.labels == {"c": "d"}
        with pytest.raises(AlreadyExists):
            await swarm.secrets.create(name, "again")
        web = await swarm.services.create(
            name, **SLEEP, secrets=[name], configs=[name], networks=[name], replicas=0
        )
        with pytest.raises((FailedPrecondition, PermissionDenied), match=r"in use|service"):
            await network.remove()
        await web.remove()
        for one in (secret, config):
            await one.remove()


async def test_concurrent_updates_with_docker_py_are_not_lost(
    dockerd: EngineProcess, name: str
) -> None:
    other = docker.DockerClient(base_url=dockerd.address)

    def theirs(number: int) -> None:
        while True:
            service = other.services.get(name)
            try:
                service.update(env=[f"THEIRS={number}"], fetch_current_spec=True)
                return
            except docker.errors.APIError as problem:
                assert "out of sequence" in str(problem)

    async with Cluster.connect(dockerd.address, write=True) as swarm:
        web = await swarm.services.create(name, **SLEEP, replicas=0)
        seen: list[Any] = []

        async def ours() -> None:
            for number in range(8):
                await web.update(label_add={f"ours-{number}": "x"})

        async with swarm.events(kinds=["service"]) as events, trio.open_nursery() as nursery:
            nursery.start_soon(ours)
            for number in range(8):
                await trio.to_thread.run_sync(theirs, number)
            async for event in events:
                seen.append(event)
                if "THEIRS=7" in event.new.spec.task.container.env:
                    break
        spec = (await web.refresh()).spec
        assert spec.task.container.env == ("THEIRS=7",)
        assert {f"ours-{number}" for number in range(8)} <= set(spec.labels)
        old = await swarm.services.get(name)
        await web.scale(1)
        with pytest.raises(OutOfSequence):
            await old.update(old.spec)  # replacing the whole spec requires the current version
        await web.remove()
    other.close()


async def test_logs_come_from_the_engine(dockerd: EngineProcess, name: str) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        command = ["sh", "-c", "echo hello; echo oh >&2; sleep 600"]
        web = await swarm.services.create(name, **{**SLEEP, "command": command})
        await web.wait_converged(timeout=PATIENCE_S)
        found = {(line.stream, line.text) async for line in web.logs()}
        assert found == {("stdout", "hello"), ("stderr", "oh")}
        await web.remove()


STACK = f"""
services:
  web:
    image: {IMAGE}
    command: sleep 600
    stop_signal: SIGKILL
    secrets: [key]
    networks: [inner]
    deploy: {{replicas: 0, labels: {{a: b}}}}
networks: {{inner: {{}}}}
secrets: {{key: {{file: key.txt}}}}
"""
HAS_CLI = shutil.which("docker") is not None


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "key.txt").write_text("s3cret")
    file = tmp_path / "stack.yml"
    file.write_text(STACK)
    return file


def cli(dockerd: EngineProcess, line: str, *more: str) -> str:
    """What the docker CLI prints."""
    command = ["docker", "-H", dockerd.address, *line.split(), *more]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


async def test_a_stack_is_deployed_rolled_back_exported_and_removed(
    dockerd: EngineProcess, file: Path
) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        shop = await swarm.stacks.deploy("shop", [file])
        assert "different nodes running different versions" in shop.warnings[-1]
        assert (await shop.wait_converged(timeout=PATIENCE_S)).is_converged
        with pytest.raises(FailedPrecondition, match="nothing to go back to"):
            await shop.rollback()
        assert not await swarm.stacks.diff("shop", [file])  # although Docker hides secret payloads
        (file.parent / "key.txt").write_text("changed")
        file.write_text(STACK.replace("a: b", "a: c"))
        changes = await swarm.stacks.diff("shop", [file])
        assert {one.name for one in changes.changes} == {"shop_key_v2", "shop_web"}
        await swarm.stacks.deploy("shop", [file])

        async def used() -> tuple[str, str]:
            web = (await swarm.services.get("shop_web")).spec
            return web.labels["a"], web.task.container.secrets[0].secret_name

        assert await used() == ("c", "shop_key_v2")
        await shop.rollback()
        assert await used() == ("b", "shop_key")
        await shop.rollback()
        assert await used() == ("c", "shop_key_v2")
        file.write_text("services: {other: {image: other, deploy: {replicas: 0}}}")
        await swarm.stacks.deploy("shop", [file], prune=True, resolve_image="never")
        with pytest.raises(FailedPrecondition, match="Docker never returns secret data"):
            await shop.rollback()
        assert [one.name for one in await swarm.services.list()] == ["shop_other"]
        file.write_text(STACK.replace("a: b", "a: c"))
        await swarm.stacks.deploy("shop", [file])
        exported = await swarm.stacks.export("shop")
        assert exported.data["services"]["web"]["deploy"]["labels"] == {"a": "c"}
        assert "shop_key" in "".join(exported.by_hand)
        await shop.remove(timeout=PATIENCE_S)
        assert await swarm.stacks.list() == []


TWO = f"""
services:
  web: {{image: {IMAGE}, labels: {{a: A}}, deploy: {{replicas: 0}}}}
  db: {{image: {IMAGE}, labels: {{a: A}}, deploy: {{replicas: 0}}}}
"""


async def test_a_rollback_restores_all_that_a_deployment_changed(
    dockerd: EngineProcess, tmp_path: Path
) -> None:
    """This works although Docker updates the services one at a time."""
    file = tmp_path / "stack.yml"

    async def deploy(swarm: Cluster, text: str) -> Any:
        file.write_text(text)
        return await swarm.stacks.deploy("two", [file], prune=True, resolve_image="never")

    async def present(swarm: Cluster) -> dict[str, str]:
        specs = [one.spec for one in await swarm.services.list()]
        return {one.name: one.task.container.labels["a"] for one in specs}

    async with Cluster.connect(dockerd.address, write=True) as swarm:
        two = await deploy(swarm, TWO)
        await deploy(swarm, TWO.replace("a: A", "a: B"))
        assert await present(swarm) == {"two_db": "B", "two_web": "B"}
        async with Cluster.connect(dockerd.address, write=True) as other:
            with pytest.raises(FailedPrecondition, match="together is not known here"):
                await (await other.stacks.get("two")).rollback()
        await two.rollback()
        assert await present(swarm) == {"two_db": "A", "two_web": "A"}
        await deploy(swarm, TWO.replace("db", "cache"))
        assert await present(swarm) == {"two_cache": "A", "two_web": "A"}
        await two.rollback()
        assert await present(swarm) == {"two_db": "A", "two_web": "A"}
        taken = TWO.replace("replicas: 0}", "replicas: 0}, ports: ['8088:80']", 1)
        waits = await swarm.stacks.diff("two", [file], resolve_image="never")
        assert waits.warnings == ()
        file.write_text(TWO.replace("  db: {", "  db: {depends_on: [web], "))
        waits = await swarm.stacks.diff("two", [file], resolve_image="never")
        assert "stack.yml:4: services.db: two_db starts at once" in waits.warnings[0]
        own = TWO.replace("replicas: 0}", "labels: {pyswarm.update.pause-after: '1'}}")
        with pytest.raises(Unimplemented, match=r"pyswarm\.update\.pause-after"):
            await deploy(swarm, f"{own}networks: {{default: {{name: never}}}}")
        assert "never" not in [one.name for one in await swarm.networks.list()]
        other = await swarm.services.create("other", image=IMAGE, replicas=0, ports=["8088:80"])
        with pytest.raises(InvalidArgument, match=r"stack\.yml:3: .* '8088' is already in use"):
            await deploy(swarm, taken.replace("db", "late"))
        assert "two_late" not in [
            one.name for one in await swarm.services.list()
        ]  # the failed deployment is undone
        await other.remove()
        await two.remove(timeout=PATIENCE_S)


@pytest.mark.skipif(not HAS_CLI, reason="there is no docker CLI here")
async def test_docker_cli_and_sdk_redeploy_each_others_stack_without_restarts(
    dockerd: EngineProcess, file: Path
) -> None:
    """Neither creates a new version of an unchanged secret, and no task is restarted."""
    file.write_text(STACK.replace("replicas: 0", "replicas: 1"))
    deploy = ("stack deploy --resolve-image never -c", str(file), "mixed")
    cli(dockerd, *deploy)
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        mixed = await swarm.stacks.get("mixed")
        assert (await mixed.wait_converged(timeout=PATIENCE_S)).is_converged
        before = {task.id for task in await mixed.tasks()}
        unsure = await swarm.stacks.diff("mixed", [file], resolve_image="never")
        assert "is not known before it is deployed" in unsure.warnings[-1]
        assert not unsure, "a secret that could not be compared predicts no restart"
        for _ in range(2):
            await swarm.stacks.deploy("mixed", [file], resolve_image="never")
            assert not await swarm.stacks.diff("mixed", [file], resolve_image="never")
            cli(dockerd, *deploy)  # overwrites the labels of secrets
        assert {task.id for task in await mixed.tasks()} == before
        assert [one.name for one in await swarm.secrets.list()] == ["mixed_key"]
        (file.parent / "key.txt").write_text("changed")
        await swarm.stacks.deploy("mixed", [file], resolve_image="never")
        assert [one.name for one in await swarm.secrets.list()] == ["mixed_key", "mixed_key_v2"]
        said = cli(dockerd, "secret inspect mixed_key_v2")
        assert "org.pyswarm.payload" in said
        assert sha256(b"changed").hexdigest() not in said  # a plain hash could be brute-forced
        await mixed.remove(timeout=PATIENCE_S)


@pytest.mark.skipif(not REGISTRY, reason=NEEDS_REGISTRY)
async def test_images_are_pinned_to_digests(dockerd: EngineProcess, tmp_path: Path) -> None:
    """The engine queries the registry, as it does for the docker CLI."""
    async with (
        registry(tmp_path) as host,
        Cluster.connect(dockerd.address, write=True) as swarm,
    ):
        digest = await push(host, "app", "1", "one")
        web = await swarm.services.create("pinned", image=f"{host}/app:1", replicas=0)
        assert (web.spec.task.container.image, web.warnings) == (f"{host}/app:1@{digest}", ())
        await web.update(image=f"{host}/app:2")
        assert web.spec.task.container.image == f"{host}/app:2"
        assert "could not be accessed on a registry" in web.warnings[0]
        await web.remove()


async def test_rotations_are_recorded_in_a_hidden_label(dockerd: EngineProcess) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        for payloads in swarm.secrets, swarm.configs:
            unrelated = await payloads.create("rotated_v2", "unrelated")
            with pytest.raises(NotFound):
                await payloads.rotate("rotated", "1")
            await payloads.create("rotated", "1")
            await payloads.rotate("rotated", "2")
            latest = await payloads.rotate("rotated", "3")
            assert (latest.name, latest.spec.labels) == ("rotated_v4", {})
            await unrelated.remove()
            with pytest.raises(NotFound):
                await payloads.rotate("rotated_v2", "4")
            await (await payloads.rotate("rotated_v3", "4")).remove()


async def test_versions_in_a_stack_are_recorded_in_a_hidden_label(
    dockerd: EngineProcess, tmp_path: Path
) -> None:
    async def deploy(**contents: str) -> list[str]:
        configs = {name: {"content": content} for name, content in contents.items()}
        mount = {"source": [*contents][-1], "target": "/site"}
        web = {"image": IMAGE, "deploy": {"replicas": 0}, "configs": [mount]}
        file.write_text(json.dumps({"services": {"web": web}, "configs": configs}))
        await swarm.stacks.deploy("alike", [file], resolve_image="never")
        assert not await swarm.stacks.diff("alike", [file], resolve_image="never")
        return sorted(one.name.removeprefix("alike_") for one in await swarm.configs.list())

    file = tmp_path / "stack.yml"
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        await deploy(site="1", site_v2="2")
        assert await deploy(site="2") == ["site_v2", "site_v3"]
        assert await deploy(site="3") == ["site_v2", "site_v3", "site_v4"]
        assert await deploy(site="4") == ["site_v2", "site_v4", "site_v5"]
        await (await swarm.stacks.get("alike")).remove(timeout=PATIENCE_S)


async def test_join_tokens_and_unlock_keys_are_managed_on_dockerd(dockerd: EngineProcess) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        old = await swarm.join_token("worker")
        new = await swarm.rotate_join_token("worker")
        assert new != old and new == await swarm.join_token("worker")
        assert await swarm.unlock_key() == ""
        await swarm.update(autolock=True, task_history_retention_limit=3)
        key = await swarm.unlock_key()
        assert key.startswith("SWMKEY-1-") and await swarm.rotate_unlock_key() != key
        spec = (await swarm.update(autolock=False)).spec
        assert (spec.autolock, spec.task_history_retention_limit) == (False, 3)


async def test_unsupported_methods_raise_unimplemented(dockerd: EngineProcess) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        with pytest.raises(Unimplemented, match=r"backup\(\) is not supported"):
            await swarm.backup("/nowhere")
        with pytest.raises(Unimplemented, match=r"leave\(\) is not supported"):
            await swarm.leave()
        with pytest.raises(Unimplemented, match="a transaction is not supported"):
            swarm.transaction()
        with pytest.raises(Unimplemented, match=r"objects\(\) is not supported"):
            swarm.controller(Converged, print)
        with pytest.raises(Unimplemented, match="no credentials"):
            await swarm.credentials.create("dashboard", Grants(monitor=True))
        with pytest.raises(Unimplemented, match="no credentials"):
            await swarm.credentials.list()
        with pytest.raises(Unimplemented, match="cannot give grants"):
            await swarm.services.create("granted", image=IMAGE, grants="monitor")
        with pytest.raises(Unimplemented, match="code= is not supported"):
            await swarm.services.create("shipped", image=IMAGE, code=[json])
        with pytest.raises(Unimplemented, match="code= is not supported"):
            await swarm.configs.create(f"pyswarm-code-{'0' * 40}", b"from an exported stack")
        with pytest.raises(Unimplemented, match="cannot be secret drivers"):
            swarm.secrets.register_driver("vault", lambda *_: b"")
        status = await swarm.status()
        assert (status.is_leader, status.nodes) == (True, {"ready": 1})
        assert "Docker's swarm" in repr(swarm)


async def test_remove_waits_and_options_that_docker_lacks_are_refused(
    dockerd: EngineProcess,
) -> None:
    async with Cluster.connect(dockerd.address, write=True) as swarm:
        slow = {**SLEEP, "stop_signal": "SIGTERM", "stop_grace_period": 3}
        web = await swarm.services.create("waited-for", replicas=2, **slow)
        await web.wait_converged(timeout=PATIENCE_S)
        with pytest.raises(Unimplemented, match="which replicas to remove"):
            await web.scale(1, remove=(await web.running())[:1])
        secret = await swarm.secrets.create("variable", "tulip")
        with pytest.raises(Unimplemented, match="as variables"):
            await web.update(env_secrets={"TOKEN": secret})
        await secret.remove()
        async with one_node() as other, other.lock("mine") as lease:
            for make in (swarm.services.create, swarm.services.apply):
                with pytest.raises(Unimplemented, match="owner= is not supported"):
                    await make("owned", owner=lease, **SLEEP)
        with pytest.raises(DeadlineExceeded):
            await web.remove(wait=True, timeout=0)
        await web.remove(wait=True, timeout=PATIENCE_S)
        assert "waited-for" not in json.dumps(dockerd.ask("GET", "/containers/json"))


async def test_connect_fails_if_no_daemon_listens(tmp_path: Any) -> None:
    with pytest.raises(Unavailable, match="no daemon listens"):
        async with Cluster.connect(f"unix://{tmp_path}/none.sock"):
            pass


async def test_client_authenticates_with_a_tls_certificate(
    dockerd: EngineProcess, authority: Certificates, port: int, tmp_path: Path
) -> None:
    url = f"tcp://127.0.0.1:{port}"
    good = authority.issue("me", "good")
    async with Cluster.connect(url, certificates=good) as swarm:
        assert len(await swarm.nodes.list()) == 1
    stranger = Certificates(tmp_path).issue("me", "stranger")
    foreign = authority.issue("me", "foreign")
    for name in ("cert.pem", "key.pem"):
        (foreign / name).write_bytes((stranger / name).read_bytes())
    for certificates, reason in {
        authority.issue("me", "expired", days=-1): "expired|bad certificate",
        foreign: "unknown ca|bad certificate",
        stranger: "certificate verify failed",  # here the client distrusts the engine
    }.items():
        with pytest.raises(Unavailable, match=f"(?i){reason}"):
            async with Cluster.connect(url, certificates=certificates):
                pass
    with pytest.raises(SwarmError, match="requires TLS"):
        async with Cluster.connect(url):
            pass


@pytest.mark.skipif(not HAS_SSHD, reason=NEEDS_SSHD)
@pytest.mark.skipif(
    not HAS_CLI, reason="there is no docker CLI here, which ssh:// runs on the host"
)
async def test_client_connects_to_an_engine_over_ssh(
    dockerd: EngineProcess, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = dockerd.address.replace("unix://", "ssh://farm")
    with ssh_server(tmp_path) as server:
        monkeypatch.setenv("PATH", f"{server.programs}:{os.environ['PATH']}")
        async with Cluster.connect(url, write=True) as swarm:
            web = await swarm.services.create(name, **SLEEP)
            assert isinstance(await web.scale(2).wait_converged(timeout=PATIENCE_S), Converged)
            async with swarm.events(kinds=["service"]) as events:
                await web.remove()
                async for event in events:
                    assert event.old.spec.name == name
                    break
            assert len(await swarm.nodes.list()) == 1
        logins = (tmp_path / "log").read_text().count("Accepted publickey")
        assert logins <= 8, "connections are used again"
        server.known_hosts.write_text("")
        with pytest.raises(Unavailable, match="Host key verification failed"):
            async with Cluster.connect(url):
                pass
