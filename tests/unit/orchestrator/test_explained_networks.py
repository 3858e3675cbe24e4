"""A task on a network whose node does not carry it: an explanation says what the node lacks."""

from __future__ import annotations

from pyswarm.model.session import NO_OVERLAY_LABEL
from pyswarm.model.specs import NetworkAttachmentConfig
from pyswarm.node.explain import explain_service, explain_task

from .harness import World, a_spec


def test_what_the_node_of_a_task_lacks_for_its_networks() -> None:
    world = World(0)
    world.node("n1", engine={NO_OVERLAY_LABEL: "it needs root"})
    back = (NetworkAttachmentConfig(world.network("back").id),)
    for name, networks in (("on", back), ("off", ())):
        id = world.create(a_spec(name, networks=networks, replicas=1))
        world.run(5)
        [task] = world.live(id)
        told = "its node has no overlay networking: it needs root"
        found = explain_task(world.store, task)
        assert found.lacks == (told if networks else "")
        assert (told in str(found)) is bool(networks)
        assert explain_service(world.store, world.service(id)) == (found,)
