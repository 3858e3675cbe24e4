"""What a list or an inspection shows can be sent back wherever dockerd's swarm mode accepts it."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import trio

from pyswarm._io.dataplane.overlay import missing
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal
from support.containers import Daemon
from support.engines import IMAGE, PATIENCE_S, PROFILE, engine

pytestmark = [pytest.mark.release, pytest.mark.skipif(bool(missing()), reason=missing())]

CONTAINER = {"Image": IMAGE, "Command": ["sleep", "1000"], "StopGracePeriod": 1}


class Client:
    """Records the error of each attempt under a label that is the same on both swarms."""

    def __init__(self, address):
        self.engine = EngineClient(
            EngineAddress(address), newest=(1, 44 if PROFILE == "next" else 41)
        )
        self.errors = {}

    def get(self, path):
        return trio.run(self.engine.ask, "GET", path)

    def post(self, path, body=None, **query):
        return trio.run(self.engine.ask, "POST", path, query, body)

    def attempt(self, label, method, path, reference="", body=None, **query):
        key = (label, method, path, *query.get("filters", ()))
        try:
            answer = trio.run(self.engine.ask, method, path.format(reference), query, body)
        except EngineRefusal as refusal:
            self.errors[key] = refusal.message
            return None
        self.errors[key] = "nothing is listed" if answer == [] else ""
        return answer

    def search(self, label, path, reference, *filters):
        for name in filters:
            self.attempt(label, "GET", path, filters={name: [reference]})


def references(label, id, name):
    return [(f"{label} by ID", id), (f"{label} by short ID", id[:12]), (f"{label} by name", name)]


def populate(client):
    client.post("/swarm/init", {"ListenAddr": "127.0.0.1:2377", "AdvertiseAddr": "127.0.0.1"})
    client.post("/networks/create", {"Name": "front", "Driver": "overlay", "Attachable": True})
    client.post("/networks/create", {"Name": "lan", "Driver": "bridge", "Scope": "swarm"})
    client.post("/networks/create", {"Name": "local", "Driver": "bridge"})
    client.post("/volumes/create", {"Name": "data"})
    for kind in ("secrets", "configs"):
        client.post(f"/{kind}/create", {"Name": "key", "Data": "a2V5"})
    for name, network in (("web", "front"), ("exporter", "host")):
        task = {"ContainerSpec": CONTAINER, "Networks": [{"Target": network}]}
        client.post("/services/create", {"Name": name, "TaskTemplate": task})
    deadline = time.monotonic() + PATIENCE_S
    while [task["Status"]["State"] for task in client.get("/tasks")].count("running") < 2:
        assert time.monotonic() < deadline
        time.sleep(0.2)
    tool = {"Image": IMAGE, "Cmd": ["sleep", "1000"], "HostConfig": {"NetworkMode": "front"}}
    client.post("/containers/create", tool, name="tool")
    client.post("/containers/tool/start")


def send_swarm_objects(client):
    swarm = client.get("/swarm")
    version = swarm["Version"]["Index"]
    client.attempt("swarm", "POST", "/swarm/update", body=swarm["Spec"], version=version)
    for kind in ("nodes", "services", "secrets", "configs"):
        for row in client.get(f"/{kind}"):
            name = row["Spec"].get("Name") or row["Description"]["Hostname"]
            for label, reference in references(name, row["ID"], name):
                client.search(label, f"/{kind}", reference, "id", "name")
                if kind in ("nodes", "services"):
                    client.search(label, "/tasks", reference, kind.removesuffix("s"))
                if kind == "services":
                    client.attempt(label, "GET", "/services/{}/logs", reference, stdout=1)
                if shown := client.attempt(label, "GET", f"/{kind}/{{}}", reference):
                    path, version = f"/{kind}/{{}}/update", shown["Version"]["Index"]
                    client.attempt(label, "POST", path, reference, shown["Spec"], version=version)


def send_tasks(client):
    for task in client.get("/tasks"):
        service = client.get(f"/services/{task['ServiceID']}")["Spec"]["Name"]
        for label, reference in references(service, task["ID"], f"{service}.1.{task['ID']}"):
            client.attempt(label, "GET", "/tasks/{}", reference)
            client.attempt(label, "GET", "/tasks/{}/logs", reference, stdout=1)
            client.search(label, "/tasks", reference, "id", "name")
        for path, id in {
            "/nodes/{}": task["NodeID"],
            "/containers/{}/json": task["Status"]["ContainerStatus"]["ContainerID"],
            "/networks/{}": task["Spec"]["Networks"][0]["Target"],
        }.items():
            client.attempt(f"task of {service}", "GET", path, id)


def send_containers(client):
    for row in client.get("/containers/json"):
        name = row["Names"][0].lstrip("/")
        owner = name.partition(".")[0]
        for label, reference in references(owner, row["Id"], name):
            client.search(label, "/containers/json", reference, "id", "name")
            client.attempt(label, "GET", "/containers/{}/json", reference)
            client.attempt(label, "GET", "/containers/{}/logs", reference, stdout=1)
            client.attempt(label, "POST", "/containers/{}/exec", reference, {"Cmd": ["true"]})
        for key in ("Image", "ImageID"):
            client.attempt(f"{key} of {owner}", "GET", "/images/{}/json", row[key])
        for network, endpoint in row["NetworkSettings"]["Networks"].items():
            client.attempt(f"{network} of {owner}", "GET", "/networks/{}", endpoint["NetworkID"])


def send_networks(client):
    for row in client.get("/networks"):
        for label, reference in references(row["Name"], row["Id"], row["Name"]):
            client.attempt(label, "GET", "/networks/{}", reference)
            client.search(label, "/networks", reference, "id", "name")
            client.search(label, "/containers/json", reference, "network")
            task = {"ContainerSpec": CONTAINER, "Networks": [{"Target": reference}]}
            spec = {"TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 0}}}
            client.attempt(label, "POST", "/services/create", body=spec)
            actions = {"local": ("connect", "disconnect"), "front": ("disconnect", "connect")}
            for action in actions.get(row["Name"], ()):
                path = f"/networks/{{}}/{action}"
                client.attempt(label, "POST", path, reference, {"Container": "tool"})


def remove_everything(client):
    for kind in ("services", "secrets", "configs"):
        for number, row in enumerate(client.get(f"/{kind}")):
            client.attempt(number, "DELETE", f"/{kind}/{{}}", row["ID"])
    for row in client.get("/volumes")["Volumes"]:
        for method in ("GET", "DELETE"):
            client.attempt(row["Name"], method, "/volumes/{}", row["Name"])
    deadline = time.monotonic() + PATIENCE_S
    while len(client.get("/containers/json")) > 1 or client.get("/tasks"):
        assert time.monotonic() < deadline
        time.sleep(0.2)
    for name in ("front", "ingress", "lan", "local"):
        network = client.get(f"/networks/{name}")
        for member in sorted(one["Name"] for one in (network["Containers"] or {}).values()):
            body = {"Container": member, "Force": True}
            client.attempt(member, "POST", "/networks/{}/disconnect", name, body)
        client.attempt(name, "DELETE", "/networks/{}", network["Id"])


def play(address):
    client = Client(address)
    try:
        populate(client)
        for step in (send_tasks, send_containers, send_swarm_objects, send_networks):
            step(client)
        remove_everything(client)
    finally:
        client.post("/swarm/leave", force=True)
    return client.errors


def test_everything_shown_is_accepted_where_dockerd_accepts_it():
    with ExitStack() as stack:
        real, behind = (stack.enter_context(engine("docker", has_network=True)) for _ in range(2))
        daemon = Daemon(behind)
        stack.callback(daemon.kill)
        with ThreadPoolExecutor(2) as threads:
            theirs, ours = threads.map(play, (real.address, daemon.address))
    accepted = [key for key, error in theirs.items() if not error]
    assert len(accepted) > 200
    refused = [f"{key}: {error}" for key in accepted if (error := ours.get(key, "not shown"))]
    assert not refused, "\n".join(refused)
