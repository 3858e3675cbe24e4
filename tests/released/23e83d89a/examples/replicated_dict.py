"""A dict that is replicated across three processes. Kill any one of them, and the others keep
working. Start each in its own terminal:

    python examples/replicated_dict.py 1        # and 2, and 3

Each process reads commands from its terminal: `key=value` sets a key, and `key` prints it. A
restarted member recovers from its directory (`--dir`, by default under the working directory).
"""

import argparse
import asyncio
import json
import sys
import threading

from pyswarm.errors import SwarmError
from pyswarm.raftnode import RaftNode, TcpTransport, run_raft
from pyswarm.storage import FileDirectory, Identity


class ReplicatedDict(dict[str, str]):
    lock = threading.Lock()  # Raft calls these methods in a thread of its own

    def apply(self, command: bytes) -> None:
        key, value = json.loads(command)
        self[key] = value

    def snapshot(self) -> bytes:
        return json.dumps(self).encode()

    def restore(self, data: bytes) -> None:
        with self.lock:
            self.clear()
            self.update(json.loads(data))


async def main(id: int, ports: list[int], directory: str) -> None:
    addresses = {number: f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
    disk = FileDirectory.open(f"{directory}/{id}")
    log = disk.log(Identity("replicated-dict", str(id)))
    data, transport = ReplicatedDict(), TcpTransport(addresses[id])
    node = RaftNode(data, log, transport, id=id, founders=addresses, refusals=(ValueError,))
    async with disk, run_raft(node):
        print("ready", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            key, equals, value = line.strip().partition("=")
            try:
                await (node.propose(json.dumps([key, value]).encode()) if equals else node.read())
                with data.lock:
                    print(f"{key}={data.get(key)}", flush=True)
            except SwarmError as error:
                print(f"error: {error}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("id", type=int)
    parser.add_argument("--ports", type=int, nargs=3, default=[7001, 7002, 7003])
    parser.add_argument("--dir", default="replicated-dict")
    options = parser.parse_args()
    asyncio.run(main(options.id, options.ports, options.dir))
