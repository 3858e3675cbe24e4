"""Storage in memory keeps finished writes and loses the others, as a disk does."""

from unittest.mock import Mock

import pytest
from storage_helpers import batch, entry, snapshot

from pyswarm.errors import FailedPrecondition, UsageError
from pyswarm.raftnode import MemoryTransport, RaftNode, run_raft
from pyswarm.storage import MemoryDirectory, MemoryState, MemoryStorage


@pytest.mark.parametrize(("restart", "kept"), [("load", (entry(1),)), ("start_empty", ())])
def test_a_restart_loses_the_unfinished_writes_of_a_log(restart, kept):
    passes, answers = [], []
    log = MemoryStorage(passes.append)
    log.load()
    log.submit(batch(entry(1)), answers.append)
    passes.pop()()
    log.submit(batch(entry(2)), answers.append)
    getattr(log, restart)()
    log.save_snapshot(snapshot(1), answers.append)
    for count in (1, 2):  # the pass that the earlier run has asked for does nothing
        passes.pop(0)()
        assert answers == [None] * count
    assert log.load().entries == kept


async def test_closing_finishes_the_writes_and_a_crash_loses_later_ones():
    answers, log = [], MemoryStorage(lambda job: None)
    log.load()
    log.submit(batch(entry(1)), answers.append)
    await log.aclose()
    assert log.load().entries == (entry(1),) and log.instance != MemoryStorage().instance

    directory = MemoryDirectory(MemoryState(lambda job: None)).open()
    directory.state.update({"a/1": b"1", "a/2": b"2", "b": b"3"})
    directory.state.delete("a/2", answers.append)
    directory.drop_log(answers.append)
    assert directory.is_open
    await directory.aclose()
    assert not directory.is_open and answers == [None] * 3
    directory.open().state.save("a/3", b"lost")
    directory.state.crash()
    await directory.aclose()
    assert directory.open().state.names("a/") == ["a/1"]


async def test_a_member_cannot_run_on_a_log_that_was_written_after_it_was_read():
    passes = []
    log, machine = MemoryStorage(passes.append), Mock(spec=["apply", "snapshot", "restore"])
    node = RaftNode(machine, log, MemoryTransport({}, "a"), id=1, founders={1: "a"})
    log.submit(batch(term=9), lambda error: None)
    passes.pop()()
    with pytest.raises(FailedPrecondition, match="written since"):
        async with run_raft(node):
            pass


def test_a_write_outside_an_event_loop_is_refused():
    (log := MemoryStorage()).load()
    with pytest.raises(UsageError, match="async context"):
        log.submit(batch(entry(1)), lambda error: None)
