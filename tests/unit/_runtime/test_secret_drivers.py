"""Secret and config drivers: valid and invalid payload types."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm._core.agent import FileSource, TaskRejected
from pyswarm._core.store import Store
from pyswarm._runtime.secret_drivers import SecretDrivers
from pyswarm.model.session import Driven
from pyswarm.model.specs import Driver

SOURCE = FileSource("secret", "id", "key", "/run/secrets/key", Driven(Driver("vault"), {}, ""))


def vault(answer: Any) -> SecretDrivers:
    drivers = SecretDrivers(Store, lambda addr, message: None)

    async def bring(request: object) -> Any:
        return answer

    drivers.register("vault", bring)
    return drivers


@pytest.mark.parametrize("answer", ["text", b"text", bytearray(b"text"), memoryview(b"text")])
async def test_text_and_bytes_are_payloads(answer: Any) -> None:
    assert (await vault(answer).fetch(SOURCE)).data == b"text"


@pytest.mark.parametrize("answer", [16, None, [1, 2], True])
async def test_other_payload_types_reject_the_task(answer: Any) -> None:
    """A number is the dangerous case, because ``bytes(n)`` would be a secret of n zero bytes."""
    with pytest.raises(TaskRejected, match=r"^secret key: driver vault failed: TypeError$"):
        await vault(answer).fetch(SOURCE)
