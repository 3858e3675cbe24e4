"""A daemon's plug-ins decide on requests from its sockets, and know the user who connected."""

from __future__ import annotations

import getpass
import json
import os
import subprocess
import sys

import pytest
import trio

from pyswarm import Cluster, Daemon, PermissionDenied
from support.swarms import until

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="daemons run on Linux"),
]

POLICY = """
from pyswarm import PermissionDenied

def only_web(spec, request):
    if spec.name != "web":
        raise PermissionDenied(f"refused for {request.caller}")

class Register:
    def allocate(self, request):
        return [request.options["subnet"]]

    def release(self, network_id):
        pass

admission, ipam = [only_web], {"register": Register()}
"""


async def post(path, target, body):
    data = json.dumps(body)
    head = f"POST {target} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n"
    head += f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n\r\n"
    async with await trio.open_unix_socket(path) as stream:
        await stream.send_all((head + data).encode())
        return b"".join([chunk async for chunk in stream]).decode()


async def test_admission_plugins_see_the_user_of_each_socket_request(tmp_path):
    (tmp_path / "policy.py").write_text(POLICY)
    control, api, user = tmp_path / "c.sock", tmp_path / "d.sock", getpass.getuser()
    command = [sys.executable, "-m", "pyswarm", "daemon", "--plugins=policy", "--hostname=one"]
    command += ["--state-dir=state", f"--control={control}", f"--host=unix://{api}"]
    with subprocess.Popen(command, cwd=tmp_path) as process:
        try:
            await until(lambda: control.exists() and api.exists())
            async with Daemon.connect(control) as daemon:
                await daemon.init(listen_addr="127.0.0.1:0")
            spec = {"Name": "db", "TaskTemplate": {"ContainerSpec": {"Image": "host"}}}
            answer = await post(api, "/services/create", spec)
            assert f"refused for {user} through engine-api on one" in answer
            ipam = {"Driver": "register", "Options": {"subnet": "172.30.5.0/24"}}
            network = {"Name": "back", "Driver": "overlay", "IPAM": ipam}
            assert (await post(api, "/networks/create", network)).startswith("HTTP/1.1 201")
            async with Cluster.connect(control) as cluster:
                with pytest.raises(PermissionDenied, match=f"{user} through control-socket"):
                    await cluster.services.create("db", image="host")
                async with cluster.events(kinds=["service"]) as events:
                    await cluster.services.create("web", image="host", replicas=0)
                    caller = (await anext(events)).caller
                assert (caller.via, caller.uid) == ("control-socket", os.getuid())
                async with cluster.events(after=0, kinds=["network"]) as events:
                    async for event in events:
                        if event.name == "back" and event.new.ipam:
                            break
                assert event.new.ipam[0].subnet == "172.30.5.0/24"
                assert event.caller.via == "python"  # not the client that started the node
        finally:
            process.terminate()
