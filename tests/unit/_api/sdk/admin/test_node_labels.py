"""``node.update`` edits labels with the same keywords as ``service.update``."""

import pytest

from pyswarm import InvalidArgument, NotFound
from pyswarm.testing import LocalSwarm


async def test_labels_are_added_and_removed_in_one_write_or_not_at_all():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (node,) = await swarm.managers[0].nodes.list()
        await node.update(label_add={"zone": "a", "rack": "1", "disk": "ssd"})
        await node.update(label_add="zone=b", label_rm=["rack"], availability="pause")
        for error, text, changes in [
            (NotFound, "node node-1 has no label", {"label_rm": "zone=a"}),
            (InvalidArgument, "both removed and added", {"label_rm": "disk"}),
            (InvalidArgument, "labels", {"labels": {}}),
        ]:
            with pytest.raises(error, match=text):
                await node.update(label_add=["new=1", "disk=ssd"], **changes)
        await node.refresh()
        assert node.spec.labels == {"zone": "b", "disk": "ssd"}
        assert str(node.spec.availability) == "pause"
