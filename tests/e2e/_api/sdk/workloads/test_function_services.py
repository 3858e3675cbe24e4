"""``services.create(function=…)``."""

from __future__ import annotations

import pytest

from pyswarm import Converged, Failed, InvalidArgument, blocking, service_spec
from support.swarms import WAIT_S

pytestmark = pytest.mark.long


@pytest.fixture
def cluster():
    with blocking.Cluster.init() as cluster:
        yield cluster


def test_a_replica_is_a_process_with_its_context(cluster) -> None:
    cluster.secrets.create("key", b"k")
    cluster.configs.create("settings", b"s")
    service = cluster.services.create(
        "plain",
        function="support.remote_functions:plain_service",
        args=["a"],
        secrets=["source=key,target=renamed"],
        configs=["source=settings,target=/etc/app/settings"],
    )
    assert isinstance(service.wait_converged(timeout=WAIT_S), Converged)
    (task,) = service.running()
    with task.logs(follow=True) as lines:
        assert next(lines).text.startswith("1 ('a',) {'key': b'k'} {'settings': b's'} ")
        service.update(function="support.remote_functions:busy_service")
        assert [line.text for line in lines] == ["stopped"]
    service.remove()


@pytest.mark.parametrize("name", ["asyncio", pytest.param("trio", marks=pytest.mark.long), "busy"])
def test_stopping_interrupts_the_function(cluster, name) -> None:
    service = cluster.services.create(name, function=f"support.remote_functions:{name}_service")
    (task,) = service.tasks()
    with task.logs(follow=True) as lines:
        assert next(lines).text == "started"
        service.update(force=True)
        assert [line.text for line in lines] == ["stopped"]
    service.remove()


def test_a_missing_module_is_named_in_the_log(cluster) -> None:
    service = cluster.services.create(
        "absent", function="absent:serve", mode="replicated-job", restart_condition="none"
    )
    assert isinstance(service.wait_converged(timeout=WAIT_S, check=False), Failed)
    assert "No module named 'absent'" in list(service.logs())[-1].text


@pytest.mark.parametrize(
    "options", [{"function": "a.b"}, {"function": "__main__:f"}, {"function": "a:b", "command": []}]
)
def test_invalid_functions_are_refused(options) -> None:
    with pytest.raises(InvalidArgument):
        service_spec("web", **options)
