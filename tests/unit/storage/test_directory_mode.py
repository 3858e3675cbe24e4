"""A state directory that other users can change is reported."""

from __future__ import annotations

import pytest

from pyswarm.storage import FileDirectory


@pytest.mark.parametrize(("mode", "is_reported"), [(0o777, True), (0o770, True), (0o755, False)])
async def test_a_writable_directory_causes_a_warning(tmp_path, caplog, mode, is_reported) -> None:
    tmp_path.chmod(mode)
    await FileDirectory.open(tmp_path).aclose()
    assert (f"has mode {mode:04o}" in caplog.text) is is_reported
