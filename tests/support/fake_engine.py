"""An engine in memory behind a real ``ContainerExecutor``, for faults that take minutes.

A real engine cannot be made to hang in one chosen request, nor run in virtual time.
"""

import json
import os
import re
from contextlib import asynccontextmanager
from math import inf
from urllib.parse import parse_qsl, unquote

import trio

from pyswarm.errors import Unavailable
from pyswarm.executors import ContainerExecutor
from pyswarm.executors.container.description import Overrides, from_info
from pyswarm.executors.container.namespaces import HOLDER_NAME


class Reply:
    def __init__(self, body=None, status=200):
        self.body, self.status, self.headers = body, status, {"api-version": "1.47"}

    async def read(self, limit):
        return json.dumps(self.body).encode()

    async def receive(self):
        return b""

    def values(self):
        return self.body


class FakeEngine:
    """``faults`` maps a pattern of ``METHOD target`` to "hangs" or "fails". A container's id is its
    task's name. An image with the tag ``slow`` takes a minute, and ``refused`` cannot be pulled."""

    def __init__(self, name, history=None, **options):
        self.name, self.faults, self.is_away = name, {}, False
        self.containers, self.images, self.listeners = {}, set(), []
        self.networks, self.start_s, self._ready_at = {}, 0, {}
        self.lacks_holder_image = True
        self.history = [] if history is None else history  # (action, container, time)
        self.info = {"Name": name, "NCPU": 2, "MemTotal": 1 << 32, "Architecture": "amd64"}
        self.info["Plugins"] = {"Log": ["json-file"], "Volume": ["local"], "Network": ["bridge"]}
        self.executor = ContainerExecutor("unix:///nonexistent/engine.sock", **options)
        self.executor.client._open = self._open
        self.executor._description = from_info(self.info, Overrides())

    def running(self, service):
        states = {id: one["State"]["Status"] for id, one in self.containers.items()}
        return [id for id in states if states[id] == "running" and id.startswith(f"{service}.")]

    def end(self, id, code=137):
        self.containers[id]["State"] = {"Status": "exited", "ExitCode": code}
        self.history.append(("end", id, trio.current_time()))
        for listener in self.listeners:
            listener.send_nowait({"Action": "die", "id": id})

    @asynccontextmanager
    async def _open(self, method, target, body, headers):
        await trio.sleep(0.01)
        if self.is_away:
            raise Unavailable("the engine is away")
        target = re.sub(r"^/v[\d.]+", "", target)
        request = f"{method} {unquote(target)} {body.decode(errors='replace')}"
        fault = next((how for text, how in self.faults.items() if re.match(text, request)), "")
        if fault == "hangs":
            await trio.sleep_forever()
        path, _, query = target.partition("?")
        route = method, *path.split("/")[1:]
        failure = Reply({"message": "input/output error"}, 500)
        yield failure if fault else await self._answer(route, dict(parse_qsl(query)), body)

    async def _answer(self, route, query, body):
        missing = Reply({"message": "no such object"}, 404)
        match route:
            case "GET", "info":
                return Reply(self.info)
            case "GET", "events":
                send, receive = trio.open_memory_channel(inf)
                self.listeners.append(send)
                return Reply(receive)
            case "GET", "images", *_, name, "json":
                return Reply({"Config": {"Cmd": ["serve"]}}) if name in self.images else missing
            case "POST", "images", "create" if "fromSrc" in query:
                self.lacks_holder_image = False
                return Reply(self.pull(query["repo"]))
            case "POST", "images", "create":
                name = f"{query['fromImage'].rpartition('/')[2]}:{query['tag']}"
                if query["tag"] == "refused":
                    return Reply({"message": "toomanyrequests: rate limit"}, 500)
                return Reply(self.pull(name))
            case "POST", "volumes", "create":
                return Reply(json.loads(body))
            case "POST", "networks", "create":
                network = json.loads(body)
                self.networks[network["Name"]] = {"Id": network["Name"], **network}
            case "GET", "networks", name:
                return Reply(self.networks[name]) if name in self.networks else missing
            case "DELETE", "networks", name:
                del self.networks[name]
            case "POST", "containers", "create" if self.lacks_holder_image and query[
                "name"
            ].startswith(HOLDER_NAME):
                return missing
            case "GET", "containers", "json":
                return Reply([])
            case "POST", "containers", "create":
                id, state = query["name"], {"Status": "created"}
                host = json.loads(body)["HostConfig"]
                self.containers[id] = {"Id": id, "State": state, "HostConfig": host}
                return Reply({"Id": id})
            case _, "containers", id, *_ if id not in self.containers:
                return missing
            case "GET", "containers", id, "json":
                return Reply(self.containers[id])
            case "POST", "containers", id, "start":
                ready_at = self._ready_at.setdefault(id, trio.current_time() + self.start_s)
                await trio.sleep_until(ready_at)  # a start continues when its client leaves
                state = {"Status": "running", "Running": True, "Pid": os.getpid()}
                self.containers[id]["State"] = state
                self.history.append(("start", id, trio.current_time()))
            case "POST", "containers", id, "kill":
                self.history.append((query["signal"], id, trio.current_time()))
                if query["signal"] == "SIGKILL" or not id.startswith("deaf."):
                    self.end(id)
            case "DELETE", "containers", id:
                del self.containers[id]
        return Reply()

    async def pull(self, name):
        for second in range(60 if name.endswith(":slow") and name not in self.images else 0):
            await trio.sleep(1)
            yield {"status": "Downloading", "id": "a", "progressDetail": {"current": second}}
        self.images.add(name)


class Engines(dict):
    """Makes the executors of a ``LocalSwarm``, and has their engines by node name."""

    def __init__(self, **options):
        self.history, self.options = [], options

    def executor(self, name):
        self[name] = FakeEngine(name, self.history, **self.options)
        return self[name].executor

    def running(self, service):
        """Return the node of each running container of a service."""
        return [name for name, engine in self.items() for _ in engine.running(service)]

    def times(self, action, service):
        return [
            at for what, id, at in self.history if (what, id.split(".")[0]) == (action, service)
        ]
