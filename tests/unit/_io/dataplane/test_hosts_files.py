"""The hosts files of tasks: shared, written in place, and created again when they are missing."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import trio

from pyswarm._core.agent import TaskContext, task_context
from pyswarm._core.network import DnsClient, Names, NetworksView
from pyswarm._io.dataplane import hosts_files
from pyswarm._io.dataplane.hosts_files import HOSTS, OWN_FILES, PARTIAL, HostsFiles
from pyswarm._io.host.temporary import FileLock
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
    assert len(plain) == 1 and len({*plain, *named}) == OWN_FILES.maximum + 1
    assert "\thost-3\n10.0.1.2\tdb\n" in Path(named[3]).read_text(encoding="utf-8")
    files.remove("p0")
    assert Path(*plain).exists()
    files.close()
    assert not Path(*plain).parent.exists()


def addresses(path: str, name: str) -> list[str]:
    lines = [line.split() for line in Path(path).read_text(encoding="utf-8").splitlines()]
    return [address for address, *names in lines if name in names]


def test_the_partial_file_leaves_names_with_several_addresses_to_dns() -> None:
    files, names = opened()
    path = files.add(context("t1"), CLIENT)[HOSTS]
    assert addresses(path, "web") == addresses(path, "tasks.web") == ["10.0.1.5", "10.0.1.6"]
    found = {name: addresses(path + PARTIAL, name) for name in ("web", "tasks.web", "tasks.db")}
    assert found == {"web": [], "tasks.web": [], "tasks.db": ["10.0.1.3"]}
    touched = names.view.learn([NetworkNews("back", members=(task("db", 7, "10.0.1.77"),))])
    names.update(touched)
    files.invalidate(touched)
    trio.run(files.write)
    assert [addresses(path + PARTIAL, name) for name in ("tasks.db", "db")] == [[], ["10.0.1.2"]]
    files.remove("t1")
    assert [one.name for one in Path(path).parent.iterdir()] == ["lock"]
    files.close()


def test_a_tasks_own_host_name_does_not_hide_the_other_tasks_of_that_name() -> None:
    files, _ = opened()
    path = files.add(context("t1", "web"), CLIENT)[HOSTS]
    assert addresses(path + PARTIAL, "web") == ["127.0.1.1", "10.0.1.5", "10.0.1.6"]
    files.close()


def test_the_hosts_own_file_hides_no_name_of_the_swarm(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(hosts_files, "HOST_FILE", tmp_path / "hosts")
    hosts_files.HOST_FILE.write_text("192.0.2.7 WEB tasks.web nas db.back idle db localhost\n")
    files, _ = opened()
    path = files.add(context("t1"), CLIENT)[HOSTS]
    for one in (path, path + PARTIAL):
        assert Path(one).read_text(encoding="utf-8").endswith("\n192.0.2.7\tnas\n")
    files.close()


def test_the_partial_file_is_complete_while_a_surviving_task_has_no_dns_server() -> None:
    first, _ = opened()
    path = first.add(context("t1"), CLIENT)[HOSTS]
    with closing(FileLock(Path(path).parent, is_shared=True)):  # as a supervisor does
        first.close()
        assert len(addresses(path + PARTIAL, "web")) == 2
        second, _ = opened()
        second.without_dns.add("t1")
        second.add(context("t1"), CLIENT, former=path)
        assert len(addresses(path + PARTIAL, "web")) == 2
        second.without_dns.clear()
        second.invalidate_all()
        trio.run(second.write)
        assert not addresses(path + PARTIAL, "web")
        second.close()
    shutil.rmtree(Path(path).parent)


def test_a_surviving_task_gets_the_names_that_changed_just_before_its_node_stopped() -> None:
    files, names = opened()
    path = files.add(context("t1"), CLIENT)[HOSTS]
    touched = names.view.learn([NetworkNews("back", members=(task("db", 7, "10.0.1.77"),))])
    names.update(touched)
    files.invalidate(touched)
    with closing(FileLock(Path(path).parent, is_shared=True)):
        files.close()
        for one in (path, path + PARTIAL):
            assert addresses(one, "tasks.db") == ["10.0.1.3", "10.0.1.77"]
    shutil.rmtree(Path(path).parent)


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
