"""A plan that a client has received over the control socket."""

from pyswarm import plan, service_spec
from pyswarm._api.control.codec import Wire
from pyswarm.model import Network, NetworkSpec
from pyswarm.model.session import OVERLAY_LABEL
from pyswarm.scheduler import ready_node


def test_a_received_plan_knows_which_nodes_can_encrypt_a_network():
    nodes = [
        ready_node("lacks", cpus=1, engine_labels={OVERLAY_LABEL: "kernel"}),
        ready_node("has", cpus=1, plugins=["Network/overlay"]),
    ]
    network = Network("net", NetworkSpec("net", driver_options={"encrypted": ""}))
    spec = service_spec("web", image="x", networks=["net"], reserve_cpu=2)
    made = plan(nodes, [spec], networks=[network])
    wire = Wire(lambda kind, value: value, trusted=True)
    received = wire.decode(wire.encode(made))
    assert received.pending[0].rejections == made.pending[0].rejections
