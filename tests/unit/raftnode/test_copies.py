"""The files of a state transfer arrive whole, private and inside their directory."""

import io
import os

import pytest

from pyswarm.raftnode import copies
from pyswarm.raftnode.copies import Spool, TreeReader, Workspace, sync_tree, write_parts

TREE = {"a": b"123456", "empty": b"", "d": None, "d/e": None, "d/ü x": b"1234567"}


@pytest.mark.parametrize("size", [1, 3, 100])
async def test_a_tree_arrives_whole_private_and_synced(tmp_path, monkeypatch, size):
    synced = set()
    monkeypatch.setattr(copies, "sync_data", lambda fd: synced.add(os.fstat(fd)[1:7:5]))
    monkeypatch.setattr(copies, "sync_directory", lambda path: synced.add(path.stat()[1:7:5]))
    monkeypatch.setattr(copies, "PARTS_MAX", 2)
    workspace = Workspace(tmp_path / "root")
    async with workspace.directory() as source, workspace.directory() as target:
        for name, data in TREE.items():
            (source / name).mkdir() if data is None else (source / name).write_bytes(data)
        reader = TreeReader(source)
        while parts := reader.read(size):
            assert len(parts) <= 2 and sum(len(data or b"") for _, data in parts) <= size
            write_parts(target, parts)
        sync_tree(target)
        for name, data in {**TREE, ".": None}.items():
            path = target / name
            assert (None if path.is_dir() else path.read_bytes()) == data
            assert path.stat().st_mode & 0o777 == (0o700 if data is None else 0o600)
            assert (path.stat().st_ino, path.stat().st_size) in synced
    assert not os.listdir(tmp_path / "root")


async def test_only_copies_are_cleared_even_in_a_linked_directory(tmp_path):
    for name in ("raft-copy-left", "other"):
        (tmp_path / "large-disk" / name).mkdir(parents=True)
    (tmp_path / "root").symlink_to(tmp_path / "large-disk")
    await Workspace(tmp_path / "root").clear()
    assert os.listdir(tmp_path / "root") == ["other"]


@pytest.mark.parametrize("data", [b"x", None])
@pytest.mark.parametrize("name", ["../out", "d/../../out", "{}/out", "..", "", "a\0b"])
def test_no_name_leads_out_of_the_copy(tmp_path, name, data):
    (tmp_path / "copy/d").mkdir(parents=True)
    with pytest.raises((ValueError, OSError)):
        write_parts(tmp_path / "copy", [(name.format(tmp_path).encode(), data)])
    assert os.listdir(tmp_path) == ["copy"]


@pytest.mark.parametrize("make", [os.mkfifo, lambda path: path.symlink_to(__file__)])
def test_links_and_special_files_are_not_sent(tmp_path, make):
    make(tmp_path / "odd")
    with pytest.raises(ValueError, match="regular file"):
        TreeReader(tmp_path).read(100)


def test_a_spool_returns_its_commands_in_order_and_in_limited_pieces(monkeypatch):
    monkeypatch.setattr(copies, "COMMANDS_MAX", 2)
    spool = Spool(io.BytesIO())
    for index in (1, 2, 3):
        spool.add(index, b"x" * index)
    assert spool.take(1) == [(1, b"x")]
    spool.add(4, b"")
    assert (spool.take(999), spool.is_drained) == ([(2, b"xx"), (3, b"xxx")], False)
    assert (spool.take(999), spool.is_drained) == ([(4, b"")], True)
