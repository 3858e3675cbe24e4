"""A client refuses a call that it cannot encode."""

import pytest

from pyswarm import Cluster
from pyswarm.errors import InvalidArgument
from support.calling_styles import daemon


async def test_the_error_does_not_keep_a_key_with_a_surrogate(tmp_path):
    async with daemon(tmp_path), Cluster.connect(tmp_path / "control.sock") as client:
        with pytest.raises(InvalidArgument, match="D800") as raised:
            await client.rotate_ca(cert="cert", key="s3cret\ud800")
        assert "s3cret" not in repr([raised.value, raised.value.__context__])
