"""Directories are created atomically, and leftovers of a killed process are cleaned up."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm.errors import AlreadyExists, WriteFailed
from pyswarm.storage.files import SystemFiles, replace_file
from pyswarm.storage.staging import MARK, new_path, remove_stale, staged_directory

pytestmark = pytest.mark.real_time

MAKER = """
import sys, time
from pathlib import Path
from pyswarm.storage.staging import staged_directory
with staged_directory(Path(sys.argv[1]), "the part") as path:
    (path / "half").write_bytes(b"...")
    print(path, flush=True)
    sys.stdin.read()
"""


def names(path: Path) -> list[str]:
    return sorted(one.name for one in path.iterdir())


def test_staged_directory_appears_only_when_complete(tmp_path: Path) -> None:
    target = tmp_path / "it"
    with staged_directory(target, "it") as path:
        (path / "file").write_bytes(b"whole")
        assert not target.exists()
    assert names(tmp_path) == ["it"]
    assert names(target) == ["file"]
    with pytest.raises(AlreadyExists), staged_directory(target, "it"):
        pass


def test_staged_directory_is_removed_on_failure(tmp_path: Path) -> None:
    with pytest.raises(ZeroDivisionError), staged_directory(tmp_path / "it", "it"):
        raise ZeroDivisionError
    assert names(tmp_path) == []


def test_a_failed_rename_is_reported_with_its_own_cause(tmp_path: Path) -> None:
    target = tmp_path / "it"
    with pytest.raises(WriteFailed) as raised, staged_directory(target, "it") as path:
        target.write_bytes(b"not ours")
    assert raised.value.__cause__.filename == str(path)
    assert names(tmp_path) == ["it"] and target.read_bytes() == b"not ours"


def test_leftovers_of_a_killed_process_are_removed_by_the_next(tmp_path: Path) -> None:
    """The staging directory of a live process is left alone."""
    target = tmp_path / "it"
    command = [sys.executable, "-c", MAKER, str(target)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as maker:
        assert maker.stdout is not None
        part = Path(maker.stdout.readline().decode().strip())
        remove_stale(target)
        assert names(part) == [MARK, "half"]
        os.kill(maker.pid, signal.SIGKILL)
    assert names(part) == [MARK, "half"]
    with staged_directory(target, "it"):
        assert not part.exists()
    assert names(tmp_path) == ["it"]


def test_files_not_proven_to_be_leftovers_are_kept(tmp_path: Path) -> None:
    for name in ("it.abcdefgh.part", "other.abcdefgh.part", "it.part", "it.a.b.part"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "data").write_bytes(b"")
    for name in ("other.abcdefgh.part", "it.part", "it.a.b.part"):
        (tmp_path / name / MARK).write_bytes(b"")
    (tmp_path / "it.aaaaaaaa.part").write_bytes(b"a file")
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere" / MARK).write_bytes(b"")
    (tmp_path / "it.bbbbbbbb.part").symlink_to("elsewhere")
    (tmp_path / "it.cccccccc.part").mkdir()
    (tmp_path / "it.cccccccc.part" / MARK).symlink_to("../elsewhere/" + MARK)
    before = names(tmp_path)
    with staged_directory(tmp_path / "it", "it"):
        pass
    assert names(tmp_path) == sorted([*before, "it"])
    assert names(tmp_path / "elsewhere") == [MARK]


def test_the_first_of_two_concurrent_creators_wins(tmp_path: Path, closes_its_files) -> None:
    target = tmp_path / "new" / "it"
    with pytest.raises(AlreadyExists), staged_directory(target, "it"):  # noqa: SIM117
        with staged_directory(target, "it") as faster:
            (faster / "file").touch()
    assert (names(target.parent), names(target)) == (["it"], ["file"])


def test_an_existing_target_is_never_replaced(tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    with pytest.raises(AlreadyExists), staged_directory(tmp_path / "empty", "it"):
        pass
    (tmp_path / "link").symlink_to("nowhere")
    with pytest.raises(AlreadyExists):
        new_path(tmp_path / "link", "it")
    with pytest.raises(WriteFailed), staged_directory(tmp_path / "file", "it"):
        (tmp_path / "file").touch()


@pytest.mark.parametrize("error", [None, BlockingIOError])
def test_a_part_that_was_taken_for_stale_is_created_again(
    tmp_path, monkeypatch, error, closes_its_files
) -> None:
    def lose_the_race(*_):
        monkeypatch.undo()
        remove_stale(tmp_path / "it")
        if error:
            raise error

    monkeypatch.setattr("fcntl.flock", lose_the_race)
    with staged_directory(tmp_path / "it", "it"):
        pass
    assert names(tmp_path) == ["it"]


def test_a_part_that_cannot_be_locked_leaves_nothing(
    tmp_path, monkeypatch, closes_its_files
) -> None:
    monkeypatch.setattr("fcntl.flock", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError), staged_directory(tmp_path / "it", "it"):
        pass
    assert names(tmp_path) == []


def test_modes_do_not_depend_on_the_umask(tmp_path: Path) -> None:
    before = os.umask(0o277)
    try:
        with staged_directory(tmp_path / "it", "it") as path:
            replace_file(SystemFiles(), path / "file", b"")
    finally:
        os.umask(before)
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("it", "it/file")] == [
        0o700,
        0o600,
    ]


def test_a_failed_cleanup_does_not_hide_the_original_error(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="original"), staged_directory(tmp_path / "it", "it") as it:
        it.rename(tmp_path / "moved")
        raise ValueError("original")
