"""Task log files: rotation, tailing, torn records and unknown versions."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from pyswarm import Cluster, ProcessExecutor
from pyswarm._core.agent import LogLine
from pyswarm.errors import Internal
from pyswarm.executors.process.logfiles import LogReader, generations
from pyswarm.executors.process.logwriter import LINE_BYTES_MAX, MAGIC, RECORD, Log


def record(time: float, data: bytes) -> bytes:
    return RECORD.pack(time, 1, len(data)) + data


def line(time: float, data: bytes) -> LogLine:
    return LogLine("stdout", time, data)


def last_lines(reader: LogReader, since: float, tail: int | None) -> list[LogLine]:
    end, found = reader.seek(since, tail), []
    while more := reader.read(end):
        found += more
    reader.close()
    return found


def texts(directory: Path, tail: int | None = None) -> list[bytes]:
    return [one.data for one in last_lines(LogReader(directory), 0.0, tail)]


def test_incomplete_record_is_read_once_it_is_complete(tmp_path: Path) -> None:
    path = tmp_path / "log.000001"
    reader = LogReader(tmp_path)
    assert reader.read() == []
    path.write_bytes(MAGIC[:3])
    assert reader.read() == []
    whole, torn = record(1.0, b"one"), record(2.0, b"two")
    path.write_bytes(MAGIC + whole + torn[:-1])
    assert reader.read() == [line(1.0, b"one")]
    assert reader.read() == []
    assert reader.position == (1, len(MAGIC + whole))
    path.write_bytes(MAGIC + whole + torn)
    assert reader.read() == [line(2.0, b"two")]
    reader.close()


def test_torn_record_at_the_end_of_a_rotated_file_is_skipped(tmp_path: Path) -> None:
    (tmp_path / "log.000001").write_bytes(MAGIC + record(1.0, b"one") + record(2.0, b"two")[:-1])
    (tmp_path / "log.000002").write_bytes(MAGIC + record(3.0, b"three"))
    reader = LogReader(tmp_path)
    assert list(last_lines(reader, 0.0, None)) == [line(1.0, b"one"), line(3.0, b"three")]
    reader.close()


def test_unknown_log_format_version_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "log.000001").write_bytes(b"pyswarm log 9\n")
    with pytest.raises(Internal, match="pyswarm log 9"):
        LogReader(tmp_path).read()


def test_reader_overtaken_by_rotation_resumes_at_the_oldest_line(tmp_path: Path) -> None:
    log = Log(str(tmp_path), size_max=100, files_max=2)
    log.write(1, b"first\n")
    reader = LogReader(tmp_path)
    assert [x.data for x in reader.read()] == [b"first"]
    log.write(1, b"".join(b"line %d\n" % i for i in range(30)))
    kept = generations(tmp_path)
    assert len(kept) == 2
    lines: list[bytes] = []
    while more := reader.read():
        lines += [x.data for x in more]
    assert lines[-1] == b"line 29"
    numbers = [int(x.split()[1]) for x in lines]
    assert numbers == sorted(numbers)
    reader.close()


def test_long_lines_are_split_and_partial_lines_are_buffered(tmp_path: Path) -> None:
    log = Log(str(tmp_path), size_max=10**7, files_max=1)
    assert not log.write(1, b"unfin")
    assert not log.write(2, b"other")
    assert log.write(1, b"ished\n")
    assert log.write(1, b"x" * (LINE_BYTES_MAX + 1))
    log.finish()
    reader = LogReader(tmp_path)
    found = [(x.stream, len(x.data)) for x in last_lines(reader, 0.0, None)]
    reader.close()
    assert found == [
        ("stdout", len("unfinished")),
        ("stdout", LINE_BYTES_MAX),
        ("stdout", 1),
        ("stderr", len("other")),
    ]


def test_a_full_disk_loses_lines_and_nothing_else(tmp_path: Path) -> None:
    log = Log("/dev/full/nowhere", size_max=100, files_max=2)
    assert log.write(1, b"lost\n")
    log.directory = str(tmp_path)
    assert log.write(1, b"kept\n")
    reader = LogReader(tmp_path)
    assert [x.data for x in reader.read()] == [b"kept"]
    reader.close()


@pytest.mark.parametrize("has_index", [True, False])
def test_tail_gives_the_last_lines_across_files(tmp_path: Path, has_index: bool) -> None:
    lines = [b"%d" % i + b"." * (i % 90) for i in range(3000)]
    Log(str(tmp_path), size_max=50_000, files_max=9).write(1, b"\n".join(lines) + b"\n")
    for index in () if has_index else tmp_path.glob("*.index"):  # as before format 3
        index.unlink()
    assert len(generations(tmp_path)) > 2
    for tail in (0, 1, 10, 150, 900, 2999, 3000, 5000):
        assert texts(tmp_path, tail) == lines[max(0, len(lines) - tail) :]


def test_tail_and_since_read_only_the_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = Log(str(tmp_path), size_max=10**7, files_max=1)
    log.write(1, (b"x" * 99 + b"\n") * 20_000)
    log.write(1, b"last\n")
    sizes, pread = [], os.pread
    monkeypatch.setattr(os, "pread", lambda *args: sizes.append(len(got := pread(*args))) or got)
    *_, last = found = last_lines(LogReader(tmp_path), 0.0, 10)
    assert len(found) == 10
    assert last_lines(LogReader(tmp_path), last.time, None) == [last]
    assert sum(sizes) < 50_000


def test_a_read_ends_where_the_log_ended_when_it_began(tmp_path: Path) -> None:
    log, reader = Log(str(tmp_path), size_max=10**6, files_max=1), LogReader(tmp_path)
    log.write(1, b"one\ntwo\n")
    end = reader.seek(0.0, 1)
    log.write(1, b"three\n")
    assert [one.data for one in reader.read(end)] == [b"two"]
    assert reader.read(end) == []
    assert [one.data for one in reader.read()] == [b"three"]
    reader.close()


@pytest.mark.parametrize(("characters", "parts"), [(10_000, 1), (100_000, 1), (800_000, 3)])
def test_long_lines_keep_their_characters(tmp_path: Path, characters: int, parts: int) -> None:
    log, data = Log(str(tmp_path), size_max=10**7, files_max=1), "€".encode() * characters + b"\n"
    for start in range(0, len(data), 65536):
        log.write(1, data[start : start + 65536])
    found = [one.decode() for one in texts(tmp_path)]
    assert (len(found), "".join(found)) == (parts, "€" * characters)


def test_a_log_continues_after_a_cleaner_has_removed_it(tmp_path: Path) -> None:
    directory = tmp_path / "root" / "tasks" / "t1" / "logs"
    log = Log(str(directory), size_max=10**6, files_max=2)
    log.write(1, b"before\n")
    shutil.rmtree(tmp_path / "root")
    log.write(1, b"after\n")
    assert texts(directory) == [b"after"]


@pytest.mark.parametrize("call", ["open", "unlink"])
def test_a_cleaner_that_interrupts_a_rotation_loses_no_later_line(tmp_path, monkeypatch, call):
    directory = tmp_path / "root" / "tasks" / "t1" / "logs"
    log, original = Log(str(directory), size_max=1, files_max=1), getattr(os, call)
    log.write(1, b"before\n")

    def after_cleaning(*arguments):
        monkeypatch.undo()
        shutil.rmtree(tmp_path / "root")
        return original(*arguments)

    monkeypatch.setattr(os, call, after_cleaning)
    log.write(1, b"after\n")
    assert texts(directory) == [b"after"] and not log.has_lost_lines


def test_a_log_whose_directory_cannot_be_restored_loses_lines_and_nothing_else(tmp_path):
    log = Log(str(tmp_path / "gone" / "root" / "tasks" / "t1" / "logs"), size_max=1, files_max=1)
    assert log.write(1, b"lost\n") and log.has_lost_lines


@pytest.mark.long
async def test_a_given_executor_keeps_logs_in_the_directory_of_its_node(tmp_path) -> None:
    async with Cluster.init(state_dir=tmp_path, executor=ProcessExecutor()) as cluster:
        job = await cluster.services.create("job", command=["echo", "hi"], mode="replicated-job")
        await job.wait_converged(timeout=60, check=True)
    async with Cluster.open(tmp_path, executor=ProcessExecutor()) as cluster:
        assert [line.text async for line in (await cluster.services.get("job")).logs()] == ["hi"]
