"""An elastic replica without a vote may leave without becoming a problem."""

import pytest

from pyswarm._core.orchestrator.diagnosis import node_problem
from pyswarm.model import NodeDescription, NodeState, replace
from pyswarm.model.settings.replicas import REPLICA_LABEL
from pyswarm.testing.placement import node


@pytest.mark.parametrize("state", [NodeState.DOWN, NodeState.DISCONNECTED, NodeState.UNKNOWN])
@pytest.mark.parametrize("elastic", [0, 1])
def test_a_stopped_replica_is_a_problem_unless_it_is_elastic(state, elastic):
    policy = f"managers=3,expect=3,elastic={elastic},listed=0,availability=active,remove-after=60"
    description = NodeDescription(engine_labels={REPLICA_LABEL: policy})
    problem = node_problem(replace(node("a"), state=state, description=description))
    assert problem == ("" if elastic else f"node a is {state}")
