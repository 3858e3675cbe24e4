"""How long a stopping task waits until virtual IPs no longer lead to it."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from pyswarm._core.network import NetworksView
from pyswarm._io.dataplane.mesh.mesh import Mesh
from pyswarm.model import Network, NetworkAttachment, NetworkSpec, Task, TaskSpec
from pyswarm.model.session import NetworkMember, NetworkNews


@pytest.mark.parametrize(
    ("takes_traffic", "limit", "seconds"),
    [
        ({"old": False, "new": True}, 5, 2),
        ({"old": False, "new": True}, 0.5, 0.5),
        ({"old": True, "new": False}, 5, 2),
        ({"old": False, "new": False}, 5, 0),
        ({"old": True}, 5, 0),
    ],
)
def test_a_task_waits_only_if_another_can_take_its_clients(takes_traffic, limit, seconds):
    members = tuple(
        NetworkMember(id, "node", service_id="web", takes_traffic=takes)
        for id, takes in takes_traffic.items()
    )
    view = NetworksView()
    view.learn([NetworkNews("net", Network("net", NetworkSpec("net")), members=members)], full=True)
    mesh = Mesh(None, None, print, SimpleNamespace(view=view))
    task = Task(id="old", service_id="web", spec=TaskSpec(), networks=(NetworkAttachment("net"),))
    clock = MockClock(autojump_threshold=0)
    trio.run(mesh.wait_withdrawn, task, limit, clock=clock)
    assert clock.current_time() == pytest.approx(seconds)
