"""Text that UTF-8 cannot encode is refused, and a secret does not appear in the error."""

import io

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.testing import LocalSwarm


@pytest.mark.virtual_time
async def test_text_with_a_surrogate_is_refused():
    secret = "s3cret\ud800"
    async with LocalSwarm(managers=1, workers=0) as swarm:
        cluster = await swarm.leader()
        for call in (
            lambda: cluster.secrets.create("key", secret),
            lambda: cluster.configs.create("key", io.StringIO(secret)),
            lambda: cluster.rotate_ca(cert="cert", key=secret),
            lambda: cluster.services.create("web", image="host", code=["\ud800"]),
            lambda: cluster.services.create("web", image="host", env={"KEY": secret}),
        ):
            with pytest.raises(InvalidArgument) as raised:
                await call()
            assert "s3cret" not in repr([raised.value, raised.value.__context__])
