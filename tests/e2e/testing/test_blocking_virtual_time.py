"""Blocking tests and applications in virtual time."""

import queue
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from time import sleep

import pytest
import trio

from pyswarm import blocking
from pyswarm._io.virtual import virtual_threads
from pyswarm.errors import FailedPrecondition, SwarmError, Unimplemented
from pyswarm.testing import LocalSwarm


def virtual(managers=1, **options):
    return blocking.Block(LocalSwarm(managers, 0, virtual_time=True, **options))


@dataclass(frozen=True)
class Schema:
    version: int


@pytest.fixture
def swarm(blocking_swarm):
    return blocking_swarm(managers=3, workers=0)


@pytest.mark.swarm_faults(seeds=1)
def test_the_marker_applies_to_a_swarm_that_a_fixture_creates(swarm):
    migrations = []

    def start_site(cluster):
        assert isinstance(cluster, blocking.Cluster)
        while not migrations:
            try:
                with cluster.lock("migrate") as lease:
                    if not lease.cluster.objects(Schema).list():
                        time.sleep(1)
                        lease.cluster.objects(Schema).create("site", Schema(1))
                        migrations.append(cluster.addr)
            except SwarmError:
                time.sleep(1)

    swarm.run_on_managers(start_site)
    swarm.advance("10s")
    time.sleep(15)
    assert len(swarm.leader().objects(Schema).list()) == 1 and len(migrations) <= 1
    assert any("random faults begin" in line for line in swarm.timeline)


def story(seed):
    seen = []

    def tick(lease):
        while not lease.wait_lost(1):
            seen.append(("singleton", lease.token))

    def reconcile(schema, cluster):
        sleep(0.3)
        seen.append((schema.spec.version, cluster.addr, cluster.now()))

    def work(task):
        while not task.wait_stop(2):
            seen.append(task.id)

    def application(cluster):
        with cluster.singleton("tick", tick), cluster.controller(Schema, reconcile):
            for version in range(1000):
                sleep(2)
                try:
                    cluster.objects(Schema).apply(cluster.addr, Schema(version))
                except SwarmError as error:
                    seen.append(type(error))

    with virtual(3, seed=seed, images={"work": work}) as swarm:
        swarm.leader().services.create("work", image="work", replicas=2)
        swarm.run_on_managers(application)
        swarm.advance(25, faults=True)
        return swarm.history, seen


@pytest.mark.long
def test_a_seed_repeats_applications_singletons_controllers_and_tasks():
    history, seen = story(1)
    assert {type(step) for step in seen} >= {tuple, str}
    assert story(1) == (history, seen)
    assert time.sleep is sleep and type(sleep) is type(len)


def test_a_paused_thread_goes_on_before_it_learns_of_its_loss():
    steps = []

    def application(cluster):
        with pytest.raises(SwarmError, match="lost"), cluster.lock("job", ttl=2) as lease:
            while lease.is_held:
                time.sleep(1)
                steps.append(lease.is_held)

    with virtual() as swarm:
        swarm.run_on_managers(application)
        swarm.advance(1.5)
        swarm.pause(swarm["node-1"], 5)
        swarm.advance(1)
    assert steps == [True, False]


@pytest.mark.parametrize("ending", ["crash", "stop"])
@pytest.mark.parametrize("form", ["loop", "context"])
def test_a_thread_cleans_up_only_after_a_clean_stop(ending, form):
    steps = []

    @contextmanager
    def site(cluster):
        try:
            yield
        finally:
            steps.append("books")
            time.sleep(1)
            cluster.configs.create("flushed", b"1")

    def loop(cluster):
        with site(cluster):
            while True:
                time.sleep(1)

    with virtual() as swarm:
        swarm.run_on_managers(loop if form == "loop" else site)
        swarm.advance(1)
        name = getattr(swarm, ending)("node-1")
        assert steps == ["books"]
        configs = swarm.restart(name).configs.list()
        assert len(configs) == (ending == "stop")
        swarm.crash(name)


def test_the_error_of_an_application_is_raised_by_the_call_that_waits():
    def application(cluster):
        time.sleep(1)
        pytest.fail("a mistake")

    with virtual() as swarm:
        swarm.run_on_managers(application)
        with pytest.raises(pytest.fail.Exception, match="a mistake"):
            swarm.advance("1h")


@pytest.mark.parametrize("wait", [threading.Event().wait, queue.SimpleQueue().get])
def test_a_test_that_blocks_on_something_else_gets_an_error(monkeypatch, caplog, wait):
    monkeypatch.setattr(virtual_threads, "BLOCKED_MAX_S", 0.1)
    with pytest.raises(Unimplemented, match=f"blocked .* at {__file__}"), virtual():
        wait()
    assert "has been blocked" in caplog.text, "for a thread that cannot be interrupted"


@pytest.mark.skipif(not hasattr(signal, "SIGURG"), reason="needs SIGURG")
def test_the_applications_handler_of_sigurg_keeps_running():
    received = []
    former = signal.signal(signal.SIGURG, handler := lambda number, _: received.append(number))
    try:
        with virtual():
            signal.raise_signal(signal.SIGURG)
        assert received == [signal.SIGURG] and signal.getsignal(signal.SIGURG) is handler
    finally:
        signal.signal(signal.SIGURG, former)


def test_an_application_that_polls_an_event_gets_an_error(monkeypatch):
    stop = threading.Event()

    def application(cluster):
        while not stop.wait(0.05):
            cluster.configs.list()

    with pytest.raises(Unimplemented, match="has been blocked"), virtual() as swarm:
        monkeypatch.setattr(virtual_threads, "BLOCKED_MAX_S", 0.2)
        swarm.run_on_managers(application)
        swarm.advance("1h")
    stop.set()


def test_a_thread_that_finishes_while_the_loop_looks_at_it_is_not_stuck(monkeypatch):
    is_watched, check, started = threading.Event(), virtual_threads._Watch.check, []

    def check_late(watch, *arguments):
        if watch._thread in started:
            is_watched.set()
            watch._thread.join()
        return check(watch, *arguments)

    def application(cluster):
        started.append(threading.current_thread())
        is_watched.wait()

    monkeypatch.setattr(virtual_threads._Watch, "check", check_late)
    with virtual() as swarm:
        swarm.run_on_managers(application)
        swarm.advance(1)
    assert is_watched.is_set()


@pytest.mark.long
@pytest.mark.parametrize(("calls", "seconds"), [(1, 1.5), (40, 0.04)])
def test_waiting_for_a_pool_that_computes_is_not_being_blocked(monkeypatch, calls, seconds):
    def compute():
        until = time.thread_time() + seconds
        while time.thread_time() < until:
            pass
        return "done"

    monkeypatch.setattr(virtual_threads, "BLOCKED_MAX_S", 0.5)
    with virtual(), ThreadPoolExecutor() as pool:
        for _ in range(calls):
            assert pool.submit(compute).result() == "done"
            time.sleep(0.1)


def test_what_a_seed_cannot_repeat_is_refused():
    def call_from_a_thread(swarm):
        def call():
            with pytest.raises(Unimplemented):
                swarm.leader()

        thread = threading.Thread(target=call)
        thread.start()
        thread.join()

    def open_a_socket(cluster):
        with socket.socket() as sock:
            sock.bind(("127.0.0.1", 0))

    for mistake, message in (
        (call_from_a_thread, "runs in real time"),
        (lambda swarm: swarm.run_on_managers(open_a_socket), "a real socket"),
    ):
        with pytest.raises(Unimplemented, match=message), virtual() as swarm:
            mistake(swarm)
            swarm.advance(1)
    with virtual(), pytest.raises(FailedPrecondition, match="already runs"):
        virtual().start()


@pytest.mark.usefixtures("default_sigint")
def test_ctrl_c_interrupts_a_call_and_leaves_the_swarm_usable():
    def interrupt(cluster):
        time.sleep(1)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    with virtual() as swarm:
        swarm.run_on_managers(interrupt)
        with pytest.raises(KeyboardInterrupt):
            swarm.advance("1000h")
        assert swarm.leader().configs.list() == []


@pytest.mark.parametrize("virtual_time", [True, False])
def test_applications_may_be_plain_or_async(blocking_swarm, virtual_time):
    started = set()

    async def under_trio(cluster, name="async"):
        await cluster.wait_ready()
        started.add(name)
        await trio.sleep_forever()

    swarm = blocking_swarm(1, 0, virtual_time=virtual_time)
    swarm.run_on_managers(under_trio)
    swarm.run_on_managers(lambda cluster: under_trio(cluster, "lambda"))
    swarm.run_on_managers(lambda cluster: cluster.singleton("s", lambda _: started.add("plain")))
    while len(started) < 3:
        time.sleep(0.01)
    swarm.stop("node-1")
    assert swarm.restart("node-1").is_leader


def test_a_background_thread_of_an_application_is_refused_and_a_pool_is_not():
    results = []

    def with_pool(cluster):
        with ThreadPoolExecutor(1) as pool:
            results.append(pool.submit(time.sleep, 0).result())

    def refresh():
        with suppress(Exception):
            time.sleep(1)

    def with_thread(cluster):
        thread = threading.Thread(target=refresh, name="refresh")
        thread.start()
        thread.join()

    with pytest.raises(Unimplemented, match="'refresh', which an"), virtual() as swarm:
        for application in with_pool, with_thread:
            swarm.run_on_managers(application)
            swarm.advance(1)
    assert results == [None]


def test_the_timeline_names_the_node_whose_application_fails():
    with pytest.raises(ZeroDivisionError), virtual() as swarm:
        swarm.run_on_managers(lambda cluster: 1 / 0)
        swarm.advance(1)
    assert "the application on node-1 raises ZeroDivisionError" in "".join(swarm.timeline)
