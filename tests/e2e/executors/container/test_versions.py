"""The daemon offers its own API versions in front of an older engine."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPResponse

import pytest
import trio

from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal, NoSuchObject
from support.containers import Daemon
from support.docker_cli import PATIENCE_S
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


@contextmanager
def exchange(daemon: Daemon, line: str, *headers: str, body=None):
    """Send a request exactly as written, and yield the response with its socket."""
    data = "" if body is None else json.dumps(body)
    headers += ("Host: localhost", "Content-Type: application/json", f"Content-Length: {len(data)}")
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(PATIENCE_S)
        sock.connect(daemon.address.removeprefix("unix://"))
        sock.sendall("\r\n".join([f"{line} HTTP/1.1", *headers, "", data]).encode())
        with HTTPResponse(sock, method=line.split()[0]) as response:
            response.begin()
            yield response, sock


@pytest.fixture
def create(daemon: Daemon):
    def create(name: str, host=(), **config):
        body = {"Image": IMAGE, "Cmd": ["cat"], "OpenStdin": True, "StopTimeout": 0, **config}
        body["HostConfig"] = {"NetworkMode": "none", **dict(host)}
        return ask(daemon, "POST", "/containers/create", {"name": name}, body)

    yield create
    daemon.engine.clear()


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


def test_terminals_get_their_console_size(daemon: Daemon, create) -> None:
    create("tty", {"ConsoleSize": [31, 97]}, Tty=True)
    for action in ("start", "restart"):
        daemon(f"{action} tty")
        assert daemon("exec tty stty -F /dev/pts/0 size") == "31 97"
    ask(daemon, "POST", "/containers/tty/resize", {"h": 5, "w": 6})
    daemon("start tty")  # it is already running
    assert daemon("exec tty stty -F /dev/pts/0 size") == "5 6"
    command = {"Cmd": ["sh", "-c", "read line; stty size"], "Tty": True, "ConsoleSize": [32, 98]}
    command |= {"AttachStdin": True, "AttachStdout": True}
    for options, size in (({}, b"32 98"), ({"ConsoleSize": [33, 99]}, b"33 99")):
        id = ask(daemon, "POST", "/containers/tty/exec", None, command)["Id"]
        request = f"POST /v1.52/exec/{id}/start", "Connection: Upgrade", "Upgrade: tcp"
        with exchange(daemon, *request, body={"Tty": True, **options}) as (response, sock):
            sock.sendall(b"\n")
            assert size in response.fp.read()
    assert daemon(f"run --rm -t --network none {IMAGE} echo short") == "short"


def test_a_websocket_writes_to_stdin_only_if_it_asks_for_it(old_docker: Daemon, create) -> None:
    def attach(name: str, query: str):
        return exchange(
            old_docker,
            f"GET /v1.52/containers/{name}/attach/ws?stream=1&stdout=1&stderr=1{query}",
            *("Connection: Upgrade", "Upgrade: websocket", "Origin: http://localhost"),
            *("Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {'A' * 22}=="),
        )

    create("echo")
    old_docker("start echo")
    for query, text in (("", b"one\n"), ("&stdin=0", b"two\n"), ("&stdin=1", b"yes\n")):
        with attach("echo", query) as (response, sock):
            assert response.status == 101
            sock.sendall(b"\x81\x84\0\0\0\0" + text)
    assert old_docker.until("logs echo", lambda text: "yes" in text) == "yes"
    create("once", StdinOnce=True)
    with attach("once", "") as (response, _):
        assert b"StdinOnce requires API version 1.42" in response.read()


def test_a_read_only_bind_warns_of_writable_submounts(daemon: Daemon, create, tmp_path) -> None:
    version = daemon.engine.ask("GET", "/version")["ApiVersion"]
    if daemon.engine.name == "docker" and version >= "1.44":
        pytest.skip("this engine makes submounts read-only")
    mount = {"Type": "bind", "Source": "/dev", "Target": "/d", "ReadOnly": True}
    for host in ({"Binds": ["/dev:/d:ro"]}, {"Mounts": [mount]}):
        [warning] = create("", host)["Warnings"]
        assert "below /dev stay writable" in warning
    mount["BindOptions"] = {"ReadOnlyNonRecursive": True}
    host = {"Binds": [f"{tmp_path}:/t:ro", "/dev:/w"], "Mounts": [mount]}
    assert create("", host)["Warnings"] == []


def test_connect_refuses_a_mac_address_unless_it_is_generated(old_docker: Daemon, create) -> None:
    old_docker("network create lan")
    create("mac", {"NetworkMode": "lan"})
    old_docker("start mac")
    endpoint = ask(old_docker, "GET", "/containers/mac/json")["NetworkSettings"]["Networks"]["lan"]
    old_docker("network disconnect lan mac")
    body = {"Container": "mac", "EndpointConfig": {**endpoint, "MacAddress": "02:42:00:00:00:01"}}
    with pytest.raises(EngineRefusal, match="MacAddress on a second network requires"):
        ask(old_docker, "POST", "/networks/lan/connect", None, body)
    ask(old_docker, "POST", "/networks/lan/connect", None, {**body, "EndpointConfig": endpoint})
    assert endpoint["MacAddress"] in old_docker("exec mac ip link")


def test_a_request_without_a_version_is_of_the_newest(old_docker: Daemon) -> None:
    zone = {"com.docker.network.bridge.firewalld_zone": "public"}
    for path, body, error in (
        ("/containers/x/stop?signal=HUP", None, "signal requires API version 1.42"),
        ("/containers/create", {"HostConfig": {"Umask": 0}}, "Umask requires"),
        ("/networks/create", {"Name": "n", "Options": zone}, "zone requires an API version after"),
        ("/networks/create", {"Name": "n", "Options": {"ipvlan_flag": "vepa"}}, "flag requires"),
    ):
        with exchange(old_docker, f"POST {path}", body=body) as (response, _):
            assert error in json.load(response)["message"]
    old_docker("volume create named")
    with exchange(old_docker, "POST /volumes/prune") as (response, _):
        assert "named" not in json.load(response)["VolumesDeleted"]
    with exchange(old_docker, "GET /system/df?verbose=1") as (response, _):
        assert "named" in [row["Name"] for row in json.load(response)["VolumeUsage"]["Items"]]


def test_options_that_old_docker_rejects_itself(old_docker: Daemon, create) -> None:
    for kind in ("image", "cluster"):
        with pytest.raises(EngineRefusal, match="mount type unknown"):
            create("", {"Mounts": [{"Type": kind, "Source": IMAGE, "Target": "/m"}]})
    with pytest.raises(EngineRefusal, match="nvalid filter"):
        ask(old_docker, "GET", "/images/json", {"filters": {"until": ["1h"]}})


def test_the_engines_events_can_be_a_json_sequence(daemon: Daemon, create) -> None:
    line = f"GET /v1.52/events?since={int(time.time()) - 1}"
    create("")
    with exchange(daemon, line, "Accept: application/json-seq") as (response, _):
        assert response.headers["Content-Type"] == "application/json-seq"
        assert response.readline().startswith(b"\x1e{")


def test_clients_can_negotiate_a_version(daemon: Daemon) -> None:
    for line, status in (
        ("HEAD /_ping", 200),
        ("GET /v1.24/_ping", 200),
        ("GET /v1.99/info", 400),
        ("GET /v9999.9999/version", 400),
        ("GET /v1.40/containers/json?limit=-1&all=1&size=0&trunc_cmd=0", 200),
    ):
        with exchange(daemon, line) as (response, _):
            assert (response.status, response.headers["Api-Version"]) == (status, "1.52"), line


def test_a_mac_address_beside_an_overlay_network_gets_a_warning(old_docker: Daemon, create) -> None:
    old_docker("swarm init --listen-addr 127.0.0.1 --advertise-addr 127.0.0.1")
    old_docker("network create --driver overlay --attachable wide")
    endpoints = {"EndpointsConfig": {"bridge": {"MacAddress": "02:00:00:00:00:01"}}}
    created = create("", {"NetworkMode": "wide"}, NetworkingConfig=endpoints)
    assert created["Warnings"] == ["MacAddress has no effect on bridge before Docker 25"]
    old_docker("swarm leave --force")
