"""Reprs show state without secrets, and tracebacks show the frames that matter."""

from __future__ import annotations

import sys
import traceback

import attrs
import pytest

from pyswarm import Internal, NotFound, Services, SwarmError, blocking
from support.calling_styles import Caller, caller as caller, done, entered, first
from support.swarms import WAIT_S

shortened = pytest.mark.skipif(sys.flags.dev_mode, reason="development mode keeps all frames")


@attrs.frozen
class Login:
    user: str
    password: str = attrs.field(default="hunter2", repr=False)


@attrs.frozen
class Pool:
    size: int
    key: bytes
    urls: tuple[str, ...]


@attrs.frozen
class Counter:
    count: int


def test_reprs_and_tables_show_state_without_secrets(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        web = await done(cluster.services.create("web", image="greeter", env={"KEY": "hunter2"}))
        await done(web.wait_converged(timeout=WAIT_S))
        assert repr(web) == f"<ServiceHandle web {web.id} tasks=1 image='greeter'>"
        tasks = await done(web.tasks())
        assert "state=running" in repr(tasks) and "running" in tasks._repr_html_()
        assert "chosen: " in (await done(web.explain()))._repr_html_()
        assert repr(web.logs()).startswith("<Stream new: read it with")
        status = await done(cluster.status())
        assert "tasks={'running': 1}" in repr(status) and len(repr(status)) < 300
        assert "manager" in status._repr_html_()

        logins = cluster.objects(Login)
        ada = await done(logins.create("<b>", Login("hunter2")))
        assert repr(ada) == f"<ObjectHandle Login <b> version={ada.version} spec=Login(user='…')>"
        html = (await done(logins.list()))._repr_html_()
        assert html == ada._repr_html_() and "&lt;b&gt;" in html and "hunter2" not in html
        assert "action=create" in repr(await first(logins.watch()))
        urls = ("it's hunter2", "'\"hunter2\\", "db://ada:hunter2@host") * 99
        text = repr(await done(cluster.objects(Pool).create("a", Pool(3, b"hunter2", urls))))
        assert "size=3" in text and "hunter2" not in text and len(text) < 300
        misfit = await done(cluster.objects(Counter, kind="Login").get("<b>"))
        assert "<UndecodableObject>" in repr(misfit) and not hasattr(misfit, "count")

    caller.run(behaviour)


@shortened
def test_ordinary_errors_have_few_frames(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        async def lock_twice() -> None:
            async with entered(cluster.lock("a")), entered(cluster.lock("a", timeout=0)):
                pass

        async def create_twice() -> None:
            await done(cluster.objects(Login).create("ada", Login("ada")))
            async with entered(cluster.transaction()) as tx:
                tx.objects(Login).create("ada", Login("ada"))

        web = await done(cluster.services.create("web", image="greeter", replicas=0))
        await done(web.remove())
        for call in (
            lambda: cluster.services.get("nope"),
            lambda: cluster.with_timeout(WAIT_S).objects(Login).get("nope"),
            lambda: cluster.services.create("web", image="greeter", replicas="2"),
            lambda: cluster.run(["true"], constraints=["node.labels.a==b"], timeout=0.05),
            lambda: web.scale(2).wait_converged(),
            lambda: first(web.update_progress()),
            lock_twice,
            create_twice,
        ):
            with pytest.raises(SwarmError) as caught:
                await done(call())
            text = "".join(traceback.format_exception(caught.value))
            assert "in behaviour" in text and text.count('File "') <= 12, text

    caller.run(behaviour)


@pytest.mark.parametrize("bug", [KeyError("bug"), Internal("bug")])
def test_bugs_keep_their_frames(bug: Exception, monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise bug

    monkeypatch.setattr(Services, "_list", fail)
    with blocking.Cluster.init() as cluster, pytest.raises(type(bug)) as caught:
        cluster.services.list()
    assert {"method", "list", "fail"} <= {entry.name for entry in caught.traceback}


@shortened
def test_a_controllers_log_begins_at_its_function(caller: Caller, caplog) -> None:
    def in_thread(login, cluster) -> None:
        cluster.services.get("nope")

    async def in_loop(login, cluster) -> None:
        await cluster.services.get("nope")

    async def behaviour(cluster) -> None:
        ada = await done(cluster.objects(Login).create("ada", Login("ada")))
        async with entered(cluster.controller(Login, reconcile)):
            await done(ada.wait_for(lambda login: login.error, timeout=WAIT_S))

    reconcile = in_thread if caller.style == "blocking" else in_loop
    caller.run(behaviour)
    record = next(one for one in caplog.records if "controller.failed" in one.message)
    frames = traceback.extract_tb(record.exc_info[2])
    assert frames[0].name == reconcile.__name__ and len(frames) <= 3


def test_an_applications_module_may_be_named_like_a_standard_one() -> None:
    module = {"__name__": "sched", "NotFound": NotFound}
    exec("def find(): raise NotFound('gone')\ndef is_due(_): return find()", module)
    with blocking.Cluster.init() as cluster, pytest.raises(NotFound) as caught:
        cluster.objects(Counter).create("a", Counter(0)).wait_for(module["is_due"], timeout=WAIT_S)
    assert [entry.name for entry in caught.traceback][-2:] == ["is_due", "find"]
