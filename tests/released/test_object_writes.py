"""Today's writes of objects, sent to a daemon of the previous release."""

import pytest

import pyswarm
from e2e.sdk.test_held_objects import Member
from released.releases import NEWEST
from released.test_control_socket import PEER
from released.test_mixed_versions import program, release  # noqa: F401


@pytest.mark.long
@pytest.mark.parametrize("release", [NEWEST], indirect=True)
async def test_an_older_daemon_takes_conditional_writes_but_no_ttl(release, tmp_path) -> None:  # noqa: F811
    async with program(release, PEER, "daemon", tmp_path) as server:
        assert await server.line() == "ready"
        async with pyswarm.Daemon.connect(tmp_path / "control.sock") as old:
            await old.init()
            members = old.cluster.objects(Member)
            first = await members.create("a", Member())

            async def in_transaction() -> None:
                async with old.cluster.transaction() as tx:
                    tx.objects(Member).create("b", Member(), ttl=5)

            for write in (
                lambda: members.create("b", Member(), ttl=5),
                lambda: members.apply("a", Member(), ttl=5),
                lambda: first.update(ttl=5),
                in_transaction,
            ):
                with pytest.raises(pyswarm.FailedPrecondition, match="ttl needs pyswarm 1"):
                    await write()
            second = await members.apply("a", Member(1), if_version=first.version)
            await members.remove("a", if_version=second.version)
            assert await members.list() == []
