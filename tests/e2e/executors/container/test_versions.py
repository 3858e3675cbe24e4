"""The daemon offers its own API versions in front of an older engine."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import trio

from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal, NoSuchObject
from support.containers import Daemon
from support.engines import IMAGE, NAMES, engine

pytestmark = pytest.mark.release


@pytest.fixture(scope="module", params=NAMES)
def daemon(request: pytest.FixtureRequest) -> Iterator[Daemon]:
    with engine(request.param, has_network=request.param == "docker") as one:
        daemon = Daemon(one)
        yield daemon
        daemon.kill()


def ask(daemon: Daemon, method: str, path: str, query=None, body=None, *, version=None):
    client = EngineClient(EngineAddress(daemon.address), newest=version)
    return trio.run(client.ask, method, path, query, body)


def test_the_oldest_and_the_newest_version_reach_the_engine(daemon: Daemon) -> None:
    shown = ask(daemon, "GET", "/version")
    assert (shown["MinAPIVersion"], shown["ApiVersion"]) == ("1.24", "1.52")
    for version in ((1, 24), (1, 52)):
        [image] = ask(daemon, "GET", "/images/json", version=version)
        assert image["RepoTags"] == [IMAGE]
    usage = ask(daemon, "GET", "/system/df", {"verbose": 1})["ImageUsage"]
    assert usage["TotalCount"] == len(usage["Items"]) == 1


def test_a_new_container_gets_all_its_networks(daemon: Daemon) -> None:
    def create(*networks: str) -> str:
        endpoints = {"EndpointsConfig": {name: {"Aliases": ["db"]} for name in networks}}
        body = {"Image": IMAGE, "Cmd": ["true"], "NetworkingConfig": endpoints}
        body["HostConfig"] = {"NetworkMode": networks[0]}
        return ask(daemon, "POST", "/containers/create", None, body)["Id"]

    for name in ("front", "back"):
        ask(daemon, "POST", "/networks/create", None, {"Name": name, "Driver": "bridge"})
    shown = ask(daemon, "GET", f"/containers/{create('front', 'back')}/json")
    assert shown["NetworkSettings"]["Networks"].keys() == {"front", "back"}
    daemon.engine.clear()


def test_an_option_that_the_engine_would_ignore_is_refused(daemon: Daemon) -> None:
    is_podman = daemon.engine.name == "podman"
    if not is_podman and daemon.engine.ask("GET", "/version")["ApiVersion"] != "1.41":
        pytest.skip("this engine knows the options")
    reason = "is not supported by Podman" if is_podman else "requires API version"
    mount = {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"Subpath": "a"}}
    body = {"Image": IMAGE, "Cmd": ["true"], "HostConfig": {"Mounts": [mount]}}
    with pytest.raises(EngineRefusal, match=f"Subpath {reason}"):
        ask(daemon, "POST", "/containers/create", None, body)
    body = {"Image": IMAGE, "Healthcheck": {"Test": ["CMD", "true"], "StartInterval": 10**9}}
    with pytest.raises(EngineRefusal, match=f"StartInterval {reason}"):
        ask(daemon, "POST", "/containers/create", None, body, version=(1, 44))
    with pytest.raises(EngineRefusal, match=f"signal {reason}"):
        ask(daemon, "POST", "/containers/x/stop", {"signal": "HUP"}, version=(1, 44))
    sysctls = {"DriverOpts": {"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.x=1"}}
    routed = {"com.docker.network.bridge.gateway_mode_ipv4": "routed"}
    ifname = {"DriverOpts": {"com.docker.network.endpoint.ifname": "lan"}}
    image = {"Type": "image", "Source": IMAGE, "Target": "/i", "ImageOptions": {"Subpath": "a"}}
    for option, path, body in (
        ("EnableIPv4", "/networks/create", {"Name": "six", "EnableIPv4": False}),
        ("gateway_mode_ipv4", "/networks/create", {"Name": "routed", "Options": routed}),
        ("EnableIPv4", "/networks/create", {"Name": "six", "enableIpv4": False}),
        ("ifname", "/networks/bridge/connect", {"EndpointConfig": ifname}),
        ("ImageOptions.Subpath", "/containers/create", {"HostConfig": {"Mounts": [image]}}),
        *(
            (key, "/networks/create", {"Name": "n", "Options": {f"com.docker.network.{key}": text}})
            for key, text in (
                ("bridge.trusted_host_interfaces", "eth0"),
                ("host_ipv6", "fd00::1"),
                ("advertise_addr_nmsgs", "2"),
                ("advertise_addr_ms", "200"),
                ("enable_ipv4", "false"),
            )
        ),
        ("GwPriority", "/networks/bridge/connect", {"EndpointConfig": {"GwPriority": 1}}),
        (
            "sysctls",
            "/containers/create",
            {"NetworkingConfig": {"EndpointsConfig": {"a": sysctls}}},
        ),
        ("StartInterval", "/containers/create", {"HealthCheck": {"startInterval": 10**9}}),
        ("ClusterVolumeSpec", "/volumes/create", {"ClusterVolumeSpec": {"Group": "a"}}),
    ):
        with pytest.raises(EngineRefusal, match=f"{option} {reason}"):
            ask(daemon, "POST", path, None, body)
    assert not daemon.engine.containers()


@pytest.fixture
def old_docker(daemon: Daemon) -> Daemon:
    if (
        daemon.engine.name == "podman"
        or daemon.engine.ask("GET", "/version")["ApiVersion"] != "1.41"
    ):
        pytest.skip("this engine is not Docker 20.10")
    return daemon


def test_old_docker_refuses_platforms_streams_and_a_second_mac_address(old_docker: Daemon) -> None:
    for option, method, target in (
        ("platform", "GET", "/images/x/json?platform=a"),
        ("platform", "GET", "/images/x/history?platform=a"),
        ("platform", "GET", "/images/x/get?platform=a"),
        ("platform", "POST", "/images/load?platform=a"),
        ("platform", "POST", "/images/localhost/x/push?platform=a"),
        ("platforms", "DELETE", "/images/x?platforms=a"),
        ("a second platform", "GET", "/images/x/get?platform=0&platform=b"),
        ("image's platform", "POST", "/images/create?fromSrc=-&platform=linux/arm64"),
        ("some streams", "GET", "/containers/x/attach/ws?stdout=1"),
        ("some streams", "GET", "/containers/x/attach/ws?stderr=1"),
        ("some streams", "GET", "/containers/x/attach/ws?stdin=0&stdout=1&stderr=1"),
    ):
        with pytest.raises(EngineRefusal, match=f"{option} requires API version"):
            ask(old_docker, method, target)
    endpoints = {"a": {}, "b": {"MacAddress": "02:00:00:00:00:01"}}
    body = {"Image": IMAGE, "NetworkingConfig": {"EndpointsConfig": endpoints}}
    with pytest.raises(EngineRefusal, match="MacAddress on a second network requires"):
        ask(old_docker, "POST", "/containers/create", None, body)


def test_old_docker_accepts_the_defaults_of_clients(old_docker: Daemon) -> None:
    assert ask(old_docker, "GET", "/images/json", {"manifests": 1})
    for query, version in (({"stdout": 1, "stderr": 1}, None), ({"stdout": 1}, (1, 41))):
        with pytest.raises(NoSuchObject, match="No such container"):
            ask(old_docker, "GET", "/containers/x/attach/ws", query, version=version)
    options = {
        "com.docker.network.bridge.gateway_mode_ipv4": "nat",
        "com.docker.network.enable_ipv4": "true",
    }
    assert ask(old_docker, "POST", "/networks/create", None, {"Name": "nat", "Options": options})


def test_create_mountpoint_fails_only_for_a_missing_source(old_docker: Daemon, tmp_path) -> None:
    source = tmp_path / "source"
    mount = {"Type": "bind", "Source": str(source), "Target": "/b"}
    mount["BindOptions"] = {"CreateMountpoint": True}
    body = {"Image": IMAGE, "Cmd": ["true"], "HostConfig": {"Mounts": [mount]}}
    with pytest.raises(EngineRefusal, match="source path does not exist"):
        ask(old_docker, "POST", "/containers/create", None, body)
    source.mkdir()
    assert ask(old_docker, "POST", "/containers/create", None, body)["Id"]
    old_docker.engine.clear()


def test_newer_requests_keep_their_meaning(daemon: Daemon) -> None:
    network = {"Name": "once", "Driver": "bridge", "EnableIPv4": True}
    ask(daemon, "POST", "/networks/create", None, network)
    with pytest.raises(EngineRefusal, match="already"):
        ask(daemon, "POST", "/networks/create", None, network)
    assert ask(daemon, "GET", "/networks/once")["EnableIPv4"] is True
    ask(daemon, "POST", "/volumes/create", None, {"Name": "create"})
    assert ask(daemon, "GET", "/volumes/create")["Name"] == "create"
    usage = ask(daemon, "GET", "/system/df", {"type": "volume"}, version=(1, 44))
    assert usage["Volumes"] and not usage["Images"]
    assert ask(daemon, "GET", "/images/json", {"shared-size": 1})[0]["SharedSize"] == 0
