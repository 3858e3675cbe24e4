"""Volume options: server name resolution and password masking."""

from __future__ import annotations

import pytest

from pyswarm.executors.process import volume_mounts
from pyswarm.model.strings import mask_passwords


def test_only_the_server_option_is_resolved_to_an_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_mounts, "address_of", lambda name: f"<{name}>")
    words = "mountaddr=files,addr=files,ro"
    assert volume_mounts.resolve_server("nfs", ":/x", words) == (
        ":/x",
        "mountaddr=files,addr=<files>,ro",
    )
    assert volume_mounts.resolve_server("cifs", "//files/x", "ro") == ("//<files>/x", "ro")
    assert volume_mounts.resolve_server("tmpfs", "tmpfs", words) == ("tmpfs", words)


@pytest.mark.parametrize(
    "words",
    ["password=hunter2", "user=a,pass=hunter2,ro", "pass2=hunter2", "password=a,password=hunter2"],
)
def test_passwords_are_masked(words: str) -> None:
    assert "hunter2" not in mask_passwords(
        f"mount //files/x, data: {words}: permission denied", words
    )
