"""Logs and events of real engines, where their streams break, lose something or never end."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, asynccontextmanager
from functools import partial

import attrs
import pytest
import trio

from pyswarm._core.agent import task_context
from pyswarm._io.docker_client import logs
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm.executors.container import ContainerExecutor
from pyswarm.model import ContainerSpec, Task, TaskSpec
from pyswarm.testing.executors import Bench, ShellBehaviours
from support.engines import IMAGE, NAMES_AS_PARAMS, PATIENCE_S, EngineProcess, engine

pytestmark = pytest.mark.release

SHELL = ShellBehaviours(IMAGE)
IDLE = "while :; do sleep 60 & wait; done"
LAST_CHUNK = b"0\r\n\r\n"

Answer = Callable[[bytes, trio.SocketStream, trio.SocketStream], Awaitable[None]]


@pytest.fixture(scope="module", params=NAMES_AS_PARAMS)
def an_engine(request: pytest.FixtureRequest) -> Iterator[EngineProcess]:
    with engine(request.param) as one:
        yield one


async def pass_on(source: trio.SocketStream, sink: trio.SocketStream) -> None:
    async for data in source:
        await sink.send_all(data)


@asynccontextmanager
async def behind_proxy(one: EngineProcess, answer: Answer) -> AsyncIterator[Bench]:
    """Yield an executor behind a proxy that responds with ``answer(request, engine, client)``."""

    async def serve(client: trio.SocketStream) -> None:
        there = await trio.open_unix_socket(one.address.removeprefix("unix://"))
        try:
            async with client, there:
                request = await client.receive_some()
                await there.send_all(request)
                async with run_alongside(partial(pass_on, client, there)):
                    await answer(request, there, client)
        except* trio.BrokenResourceError:
            pass  # one side hung up while the other was sending

    place = one.directory / "proxy.sock"
    place.unlink(missing_ok=True)
    with trio.socket.socket(trio.socket.AF_UNIX) as server:
        await server.bind(str(place))
        server.listen()
        async with (
            run_alongside(partial(trio.serve_listeners, serve, [trio.SocketListener(server)])),
            ContainerExecutor(f"unix://{place}") as executor,
        ):
            with trio.fail_after(PATIENCE_S):
                yield Bench(executor, SHELL)


async def test_broken_log_stream_resumes_where_it_stopped(
    an_engine: EngineProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "RETRY_S", 0.01)
    cuts = [0, 1, 60, 500, 1000, 1500, 1700, 2500, 4000]  # bytes of an answer, its head included

    async def answer(request, there, client) -> None:
        if b"/logs?" not in request or not cuts:
            await pass_on(there, client)
            return
        left = cuts.pop(0)
        while left and (data := await there.receive_some(left)):
            left -= len(data)
            await client.send_all(data)

    script = "i=0; while test $i -lt 500; do echo $i; i=$((i+1)); done; sleep 0.2; echo last >&2"
    async with behind_proxy(an_engine, answer) as bench:
        id = await bench.start(SHELL.shell(script))
        said = [line async for line in bench.executor.logs(id, follow=True)]
    assert [int(line.data) for line in said if line.stream == "stdout"] == list(range(500))
    assert [line.data for line in said if line.stream == "stderr"] == [b"last"]
    assert not cuts, "it broke each time"


@pytest.mark.parametrize("tty", [False, True])
async def test_a_long_line_comes_back_as_it_was_written(
    an_engine: EngineProcess, tty: bool
) -> None:
    # The engines split long lines differently; see docs/reference/docker.md.
    long = "€" * 20_000 if an_engine.name == "podman" else "x" * 60_000
    container = ContainerSpec(IMAGE, command=("sh", "-c", "echo a; echo $0; echo b", long), tty=tty)
    task = Task("t1", "s1", TaskSpec(container), service_name="long", slot=1)
    async with ContainerExecutor(an_engine.address) as executor:
        await executor.prepare(task_context(task, hostname="here"))
        await executor.start("t1")
        await executor.wait("t1")
        for tail, expected in ((None, ["a", long, "b"]), (2, [long, "b"]), (9, ["a", long, "b"])):
            assert [x.data.decode() async for x in executor.logs("t1", tail=tail)] == expected
        await executor.remove("t1")


async def test_a_slow_reader_gets_every_line(an_engine: EngineProcess) -> None:
    script = f"trap 'busybox seq 5000; exit' TERM; echo 0; {IDLE}"
    async with ContainerExecutor(an_engine.address) as executor:
        id = await Bench(executor, SHELL).start(SHELL.shell(script))
        async with aclosing(executor.logs(id, follow=True)) as lines:
            await anext(lines)
            await executor.shutdown(id)
            await trio.sleep(1)  # Podman waits a quarter of this for its reader
            assert [int(line.data) async for line in lines] == list(range(1, 5001))


@pytest.mark.parametrize("tty", [False, True])
async def test_following_a_tail_repeats_no_line(an_engine: EngineProcess, tty: bool) -> None:
    """Most lines share their second, and one is written in two."""
    script = f"trap 'printf 4; sleep 1; echo 4; echo 5; exit' TERM; busybox seq 3; {IDLE}"
    async with ContainerExecutor(an_engine.address) as executor:
        id = await Bench(executor, SHELL).start(attrs.evolve(SHELL.shell(script), tty=tty))
        async with aclosing(executor.logs(id, follow=True)) as lines:
            assert [(await anext(lines)).data for _ in range(3)] == [b"1", b"2", b"3"]
        async with aclosing(executor.logs(id, follow=True, tail=1)) as lines:
            assert (await anext(lines)).data == b"3"
            executor.signal(id, "TERM")
            assert [line.data async for line in lines] == [b"44", b"5"]


@pytest.mark.parametrize("said", [[], [b"one"]])
async def test_a_log_ends_though_podman_misses_the_end(
    an_engine: EngineProcess, said: list[bytes]
) -> None:
    if an_engine.name == "docker":
        pytest.skip("its streams end")

    async def answer(request, there, client) -> None:
        if b"follow=true" not in request:
            await pass_on(there, client)
            return
        bench.executor.signal(id, "KILL")
        if said:  # even the head of the answer waits for a line
            await client.send_all(b"".join([one async for one in there]).removesuffix(LAST_CHUNK))
        await trio.sleep_forever()

    async with behind_proxy(an_engine, answer) as bench:
        id = await bench.start(SHELL.runs("one") if said else SHELL.shell(IDLE))
        while [line.data async for line in bench.executor.logs(id)] != said:  # noqa: ASYNC110
            await trio.sleep(0.05)
        assert [line.data async for line in bench.executor.logs(id, follow=True)] == said


async def test_exit_is_detected_when_its_event_is_lost(an_engine: EngineProcess) -> None:
    async def answer(request, there, client) -> None:
        if b"/events?" in request:
            await client.send_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            await trio.sleep_forever()
        await pass_on(there, client)

    async with behind_proxy(an_engine, answer) as bench:
        id = await bench.start(SHELL.shell("sleep 0.8; exit 3"))
        assert (await bench.executor.wait(id)).code == 3


async def test_task_ends_when_its_container_is_removed_externally(an_engine: EngineProcess) -> None:
    async with ContainerExecutor(an_engine.address) as executor:
        id = await Bench(executor, SHELL).start(SHELL.shell("true"))
        await trio.to_thread.run_sync(an_engine.clear)
        assert (await executor.wait(id)).reason == "its container was removed"
