"""The Raft documentation is accurate: its examples work, and its numbers match the code."""

from __future__ import annotations

import re
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from pyswarm._base.durations import BUCKET_SECONDS
from pyswarm.errors import Unavailable
from pyswarm.raft import SNAPSHOT_CHUNK_BYTES_MAX, TICK_SECONDS, RaftConfig
from pyswarm.raft.replica import SLOW_FOLLOWER_ENTRIES
from pyswarm.raftnode import SNAPSHOT_ENTRIES, RaftNode, run_raft
from pyswarm.storage import MemoryStorage
from pyswarm.storage.wal import SEGMENT_BYTES

ROOT = Path(__file__).parents[3]
TEXT = "".join(
    (ROOT / f"docs/reference/{name}.md").read_text(encoding="utf-8")
    for name in ("raft", "raft-drivers", "storage")
)
PAGE = " ".join(TEXT.split())


def example(class_name: str) -> str:
    """Return the example that defines this class, without its main program."""
    blocks = re.findall(r"```python\n(.*?)```", TEXT, re.S)
    (found,) = (block for block in blocks if f"class {class_name}:" in block)
    return found.partition("async def main")[0]


def test_sliced_state_machine_example_restores_its_state() -> None:
    scope: dict[str, Any] = {}
    exec(example("Words"), scope)
    machine, again = scope["Words"](), scope["Words"]()
    for number in range(2500):
        machine.apply(b"%d" % (number % 2200))
    slices = list(machine.snapshot_slices())
    assert len(slices) == len(list(again.restore_slices(iter(slices)))) == 3
    assert again.words == machine.words and again.words["7"] == 2


async def test_unix_socket_transport_example_runs_a_group() -> None:
    scope: dict[str, Any] = {}
    exec(example("Counter") + (ROOT / "examples/unix_transport.py").read_text(), scope)
    async with AsyncExitStack() as stack:
        short = stack.enter_context(TemporaryDirectory())  # such an address has 107 bytes at most
        founders = {id: f"{short}/{id}.sock" for id in (1, 2, 3)}
        nodes = []
        for id, address in founders.items():
            link = scope["UnixTransport"](address)
            node = RaftNode(scope["Counter"](), MemoryStorage(), link, id=id, founders=founders)
            nodes.append(await stack.enter_async_context(run_raft(node)))
        total = 0
        for node in nodes:
            while total < 5 or node.machine.value < 5:
                try:
                    total = await node.propose(b"5")
                except Unavailable as error:
                    assert error.outcome == "unknown"
            await node.read()
            assert node.machine.value >= 5


def test_documented_numbers_match_the_code() -> None:
    config = RaftConfig(id=1)
    assert f"| tick | {TICK_SECONDS * 1000:.0f} ms |" in PAGE
    assert f"| `heartbeat_ticks` | {config.heartbeat_ticks} |" in PAGE
    assert f"| `election_timeout_ticks` | {config.election_timeout_ticks} |" in PAGE
    assert f"within the last {config.lease_ticks} ticks" in PAGE
    assert f"{SNAPSHOT_CHUNK_BYTES_MAX // 1024} KiB" in PAGE
    assert f"({SNAPSHOT_ENTRIES:,}) applied entries" in PAGE
    assert f"near {config.max_uncommitted_bytes // 1024**2} MiB" in PAGE
    assert f"segments of {SEGMENT_BYTES // 1024**2} MiB" in PAGE
    assert f"{BUCKET_SECONDS[0] * 1e6} µs" in PAGE
    assert f"except for {SLOW_FOLLOWER_ENTRIES} entries" in PAGE
