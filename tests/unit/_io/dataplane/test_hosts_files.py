"""The hosts files of tasks: shared, written in place, and created again when they are missing."""

from __future__ import annotations

import shutil
from pathlib import Path

import trio

from pyswarm._core.agent import TaskContext, task_context
from pyswarm._core.network import DnsClient, Names, NetworksView
from pyswarm._io.dataplane.hosts_files import HOSTS, OWN_FILES_MAX, HostsFiles
from pyswarm.model import ContainerSpec, Task, TaskSpec
from pyswarm.model.session import NetworkNews
from support.network_names import BACK, task

CLIENT = DnsClient(("back",))


def context(id: str, hostname: str = "") -> TaskContext:
    spec = TaskSpec(ContainerSpec("host", hostname=hostname))
    return task_context(Task(id, "s1", spec), hostname="")


def opened() -> tuple[HostsFiles, Names]:
    view = NetworksView()
    view.learn([BACK])
    names = Names(view)
    return HostsFiles(names), names


def test_the_number_of_files_does_not_grow_with_the_tasks() -> None:
    files, _ = opened()
    plain = {files.add(context(f"p{n}"), CLIENT)[HOSTS] for n in range(50)}
    named = [files.add(context(f"n{n}", f"host-{n}"), CLIENT)[HOSTS] for n in range(50)]
    assert len(plain) == 1 and len({*plain, *named}) == OWN_FILES_MAX + 1
    assert "\thost-3\n10.0.1.2\tdb\n" in Path(named[3]).read_text(encoding="utf-8")
    files.remove("p0")
    assert Path(*plain).exists()
    files.close()
    assert not Path(*plain).parent.exists()


def test_a_file_follows_changes_even_after_a_cleaner_has_removed_it() -> None:
    files, names = opened()
    path = Path(files.add(context("t1"), CLIENT)[HOSTS])
    with path.open(encoding="utf-8") as mounted:
        shutil.rmtree(path.parent)
        touched = names.view.learn([NetworkNews("back", members=(task("db", 7, "10.0.1.77"),))])
        names.update(touched)
        files.invalidate(touched)
        trio.run(files.write)
        assert "10.0.1.77\ttasks.db\n" in (text := mounted.read())
    assert path.read_text(encoding="utf-8") == text
    files.close()
