"""Lets a node without state become the owner of its backup location."""

from collections.abc import Callable

import trio

from pyswarm._base.env import system_entropy
from pyswarm._core.backups.founding import Empty, Founder, InUse, Restored, in_use_error
from pyswarm._core.backups.layout import Codec
from pyswarm._core.backups.reader import Reader
from pyswarm._io.clock import SystemClock
from pyswarm._io.host.memory import release_free_memory
from pyswarm._runtime.backups.object_store import BackupLocation
from pyswarm.errors import FailedPrecondition
from pyswarm.model import Swarm
from pyswarm.secretstore import UnlockKey

WATCH_EVERY_S = 1.0


def new_reader(location: BackupLocation, unlock_key: UnlockKey | None) -> Reader:
    codec = Codec(location.secrets, system_entropy)
    return Reader(codec, unlock_key=unlock_key.key if unlock_key is not None else b"")


def new_founder(location: BackupLocation, unlock_key: UnlockKey | None) -> Founder:
    return Founder(new_reader(location, unlock_key), SystemClock().monotonic)


def release_store(restored: Restored) -> None:
    """Free the downloaded store before the node builds its own. That happens in another thread, for
    which glibc would not reuse the memory."""
    restored.release_store()
    release_free_memory()


async def claim_location(
    location: BackupLocation,
    swarm: Swarm,
    observe: Callable[..., None],
    *,
    unlock_key: UnlockKey | None = None,
    may_restore: bool = True,
) -> Restored | Empty:
    """Claim the location for a node without peers, in order to restore it or, if it is empty, for
    the new ``swarm``. Raises ``FailedPrecondition`` if a swarm is writing there, and the errors of
    reading."""
    founder, has_warned = new_founder(location, unlock_key), False
    while isinstance(
        found := await location.run(founder.attempt(swarm, may_restore=may_restore)), InUse
    ):
        if founder.silence.has_moved:
            raise FailedPrecondition(
                f"a running swarm is writing the backup at {location.policy.location}",
                hint="join that swarm or stop it, or give this one another backup location",
                details={"peers": list(found.head.addrs)},
            )
        if not has_warned:
            has_warned, reason = True, in_use_error(location.policy.location, found)
            observe("backup.waiting", "warning", reason=reason.message)
        await trio.sleep(WATCH_EVERY_S)
    return found
