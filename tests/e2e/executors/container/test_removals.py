"""Through the daemon, no request removes more on Podman than on Docker."""

import json
from contextlib import nullcontext, suppress
from urllib.parse import urlencode

import attrs
import pytest
import trio

from pyswarm import ContainerExecutor, NotFound
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal
from pyswarm.executors import TaskRejected, task_context
from pyswarm.executors.container.networks import LocalNetworks
from pyswarm.executors.container.volumes import prepare_mounts
from pyswarm.model import (
    ContainerSpec,
    Mount,
    MountType,
    Network,
    NetworkAttachment,
    NetworkSpec,
    Task,
    TaskSpec,
)
from pyswarm.model.specs import VolumeOptions
from pyswarm.testing.executors import Bench, ShellBehaviours
from support.containers import Daemon
from support.engines import IMAGE, NAMES, busybox, engine

pytestmark = pytest.mark.release

LABELS = {"a": {"a": "1"}, "b": {"b": "1"}, "ab": {"a": "1", "b": "1"}}
APP = "127.0.0.1:9/team/app"


@pytest.fixture(scope="module", params=NAMES)
def running(request):
    with engine(request.param) as one:
        daemon = Daemon(one)
        yield daemon
        daemon.kill()


@pytest.fixture
def daemon(running):
    yield running
    running.engine.clear()
    for kind, names in (("volumes", volumes(running)), ("networks", networks(running))):
        for name in names:
            running.engine.ask("DELETE", f"/{kind}/{name}")


def send(daemon, method, target, body=b""):
    """Send a request as it is, and return the answer, or None if it is refused."""
    with suppress(EngineRefusal):
        client = EngineClient(EngineAddress(daemon.address))
        return json.loads(trio.run(client.forward, method, target, body)[1] or "{}")


def filtered(path, filters):
    return f"{path}?{urlencode({'filters': json.dumps(filters)})}"


def create(daemon, name, image=IMAGE, labels=None, volumes=(), **host):
    body = {"Image": image, "Cmd": ["true"], "Labels": labels, "HostConfig": host}
    body["Volumes"] = {path: {} for path in volumes}
    return send(daemon, "POST", f"/v1.52/containers/create?name={name}", json.dumps(body).encode())


def containers(daemon):
    return {row["Names"][0].lstrip("/") for row in daemon.engine.containers()}


def volumes(daemon):
    return {row["Name"] for row in daemon.engine.ask("GET", "/volumes")["Volumes"] or ()}


def networks(daemon):
    return {row["Name"] for row in daemon.engine.ask("GET", "/networks") if row["Labels"]}


def orphaned_volume(daemon):
    before = volumes(daemon)
    create(daemon, "former", volumes=["/data"])
    daemon.engine.ask("DELETE", "/containers/former")
    [name] = volumes(daemon) - before
    return name


@pytest.mark.parametrize(
    ("version", "filters", "removed"),
    [
        *(("1.44", {}, ""), ("1.52", {}, ""), ("1.60", {}, ""), ("1.41", {}, "a b ab")),
        ("1.44", {"label": ["a"]}, ""),
        ("1.44", {"all": ["true"]}, "a b ab"),
        ("1.44", {"all": ["true", "false"]}, ""),
        ("1.44", {"all": ["true"], "label": ["a"], "label!": ["b"]}, "a"),
        ("1.41", {"label": ["a", "b"]}, "ab"),
        ("1.41", {"label": {"a": False}}, "a ab"),
        ("1.41", {"label": ["a="]}, ""),
        ("1.41", {"label": ["a"], "until": ["1h"]}, ""),
    ],
)
def test_pruning_removes_only_the_selected_volumes(daemon, version, filters, removed):
    for name, labels in LABELS.items():
        daemon.engine.ask("POST", "/volumes/create", None, {"Name": f"v{name}", "Labels": labels})
    elsewhere = {"type": "none", "o": "bind", "device": str(daemon.folder)}
    daemon.engine.ask("POST", "/volumes/create", None, {"Name": "bound", "DriverOpts": elsewhere})
    create(daemon, "user", Binds=["used:/data"])
    before = volumes(daemon)
    answer = send(daemon, "POST", filtered(f"/v{version}/volumes/prune", filters))
    assert before - volumes(daemon) == {f"v{name}" for name in removed.split()}
    assert set((answer or {}).get("VolumesDeleted") or ()) == before - volumes(daemon)


def test_pruning_removes_anonymous_volumes_and_reports_their_size(daemon):
    name = orphaned_volume(daemon)
    path = daemon.engine.ask("GET", f"/volumes/{name}")["Mountpoint"]
    with open(f"{path}/file", "wb") as file:
        file.write(bytes(5000))
    daemon.engine.ask("POST", "/volumes/create", None, {"Name": "named"})
    is_podman = daemon.engine.name == "podman"
    target = "/volumes/prune" if is_podman else "/v1.52/volumes/prune"
    if is_podman or daemon.engine.ask("GET", "/version")["ApiVersion"] == "1.41":
        assert send(daemon, "POST", target, b"filters=%7B%7D") is None
    answer = send(daemon, "POST", target)
    assert answer["VolumesDeleted"] == [name] and answer["SpaceReclaimed"] >= 5000
    assert volumes(daemon) == {"named"}


@pytest.mark.parametrize(
    ("label", "kept"), [(["a="], "a b ab"), (["a*"], "a b ab"), ({"a": False}, "b"), (["b"], "a")]
)
def test_a_label_filter_is_never_a_wildcard(daemon, label, kept):
    for name, labels in LABELS.items():
        create(daemon, f"x{name}", labels=labels)
        daemon.engine.ask("POST", "/networks/create", None, {"Name": f"x{name}", "Labels": labels})
    for kind in ("containers", "networks"):
        send(daemon, "POST", filtered(f"/v1.44/{kind}/prune", {"label": label}))
    assert containers(daemon) == networks(daemon) == {f"x{name}" for name in kept.split()}


def test_a_volume_is_removed_only_by_its_whole_name(daemon):
    daemon.engine.ask("POST", "/volumes/create", None, {"Name": "shop_data"})
    assert send(daemon, "DELETE", "/v1.44/volumes/shop") is None
    assert send(daemon, "DELETE", "/v1.44/volumes/shop?force=1") == {}
    assert volumes(daemon) == {"shop_data"}
    send(daemon, "DELETE", "/v1.44/volumes/shop_data")
    assert not volumes(daemon)


async def test_an_executor_removes_a_volume_only_by_its_whole_name(daemon):
    daemon.engine.ask("POST", "/volumes/create", None, {"Name": "shop_data"})
    async with ContainerExecutor(daemon.engine.address) as executor:
        with pytest.raises(NotFound):
            await executor.remove_volume("shop")
        assert volumes(daemon) == {"shop_data"}
        await executor.remove_volume("shop_data")
    assert not volumes(daemon)


@pytest.mark.parametrize(
    "filters", [{"dangling": ["False"]}, {"dangling": ["false"], "reference": [f"{APP}:1"]}]
)
def test_a_filter_that_docker_refuses_prunes_no_image(daemon, filters):
    daemon.engine.ask("POST", f"/images/{IMAGE}/tag", {"repo": APP, "tag": "1"})
    assert send(daemon, "POST", filtered("/v1.44/images/prune", filters)) is None
    daemon.engine.ask("DELETE", f"/images/{APP}:1")


def test_a_container_takes_only_its_own_anonymous_volumes_with_it(daemon):
    old = orphaned_volume(daemon)
    create(daemon, "own", volumes=["/data"])
    create(daemon, "borrower", Binds=[f"{old}:/data"])
    create(daemon, "backup", Binds=[f"{old}:/data"], AutoRemove=True)  # Podman's is refused
    for name in ("own", "backup", "borrower"):
        send(daemon, "DELETE", f"/v1.44/containers/{name}?v=1")
    assert (containers(daemon), volumes(daemon)) == (set(), {old})


async def test_a_task_leaves_an_anonymous_volume_that_it_mounted_by_name(daemon):
    old = await trio.to_thread.run_sync(orphaned_volume, daemon)
    mount = Mount("/data", old, type=MountType.VOLUME)
    async with ContainerExecutor(daemon.engine.address) as executor:
        container = ContainerSpec(IMAGE, command=("true",), mounts=(mount,))
        await executor.remove(await Bench(executor, ShellBehaviours(IMAGE)).start(container))
    assert volumes(daemon) == {old}


def test_removing_an_image_or_a_network_by_force_leaves_its_containers(daemon):
    query = {"fromSrc": "-", "repo": APP, "tag": "1", "changes": "LABEL a=1"}
    daemon.engine.ask("POST", "/images/create", query, busybox())
    daemon.engine.ask("POST", "/networks/create", None, {"Name": "own", "Labels": LABELS["a"]})
    image = daemon.engine.ask("GET", f"/images/{APP}:1/json")["Id"]
    assert send(daemon, "DELETE", "/v1.44/images/app:1") is None, "that is another image"
    create(daemon, "stopped", f"{APP}:1", NetworkMode="own")
    for path in (f"images/{APP}:1", "networks/own"):
        send(daemon, "DELETE", f"/v1.44/{path}?force=true")
    assert containers(daemon) == {"stopped"}
    daemon.engine.clear()
    send(daemon, "DELETE", f"/v1.44/images/{image}?force=true")
    assert [row["RepoTags"] for row in daemon.engine.ask("GET", "/images/json")] == [[IMAGE]]


def test_a_short_name_removes_no_image_of_localhost(daemon):
    def tags():
        return {tag for row in daemon.engine.ask("GET", "/images/json") for tag in row["RepoTags"]}

    daemon(f"tag {IMAGE} solo:1")
    daemon("rmi solo:1")
    assert tags() == {IMAGE}
    daemon(f"tag {IMAGE} localhost/solo:1")
    for name in ("solo:1", "busybox"):
        assert send(daemon, "DELETE", f"/v1.44/images/{name}") is None
    assert tags() == {IMAGE, "localhost/solo:1"}
    daemon("rmi localhost/solo:1")


def test_docker_system_prune_and_plugin_ls_succeed(daemon):
    create(daemon, "stopped", Binds=["named:/data"])
    daemon("system prune --force --volumes")
    assert (containers(daemon), volumes(daemon)) == (set(), {"named"})
    assert daemon("plugin ls --quiet") == ""


async def test_an_unnamed_volume_is_never_replaced_by_local_storage(daemon, tmp_path):
    client = EngineClient(EngineAddress(daemon.engine.address))
    options = {"type": "none", "o": "bind", "device": str(tmp_path)}
    mount = Mount("/out", volume=VolumeOptions(driver_options=options))
    await prepare_mounts(client, [Mount("/out", volume=VolumeOptions(driver="local"))])
    refusal = pytest.raises(TaskRejected, match="give the volume a name")
    with refusal if daemon.engine.name == "podman" else nullcontext():
        await prepare_mounts(client, [mount])


@pytest.mark.parametrize("options", [{"type": "tmpfs", "device": "tmpfs"}, {"o": "uid=1000"}])
async def test_an_unnamed_volume_that_names_no_storage_only_warns(daemon, options, caplog):
    client = EngineClient(EngineAddress(daemon.engine.address))
    mount = Mount(f"/scratch-{len(options)}", volume=VolumeOptions(driver_options=options))
    await prepare_mounts(client, [mount, mount])
    assert caplog.text.count("Podman ignores") == (daemon.engine.name == "podman")


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_network_without_labels_is_removed_only_by_its_creator(is_restarted):
    def create(name, **body):
        one.ask("POST", "/networks/create", None, {"Name": name, **body})

    with engine("docker", has_network=True) as one:
        create("base", ConfigOnly=True)
        create("theirs", ConfigFrom={"Network": "base"})
        client = EngineClient(EngineAddress(one.address))
        task = Task("t1", "s1", TaskSpec(ContainerSpec(IMAGE)), networks=(NetworkAttachment("n1"),))
        for name in ("theirs", "ours"):
            network = Network("n1", NetworkSpec(name=name, driver="bridge", config_from="base"))
            local = LocalNetworks(client)
            await local.ensure(
                attrs.evolve(task_context(task, hostname=""), local_networks=(network,))
            )
            if is_restarted:
                config, local = {"Labels": local.labels()}, LocalNetworks(client)
                local.adopt("t1", {"Config": config, "NetworkSettings": {"Networks": {name: {}}}})
            await local.release("t1")
        names = {row["Name"] for row in one.ask("GET", "/networks")}
    assert names & {"theirs", "ours"} == {"theirs"}


async def test_only_different_options_of_an_existing_volume_are_rejected(daemon):
    client = EngineClient(EngineAddress(daemon.engine.address))
    for size in ("1m", "1m", "2m"):
        options = {"type": "tmpfs", "device": "tmpfs", "o": f"size={size},uid=7"}
        mount = Mount("/rows", "rows", volume=VolumeOptions(driver_options=options))
        refusal = pytest.raises(TaskRejected, match="the volume rows exists")
        with refusal if size == "2m" else nullcontext():
            await prepare_mounts(client, [mount])
