"""A node's blocking calls do not wait for the threads of a trio application."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest
import trio

import pyswarm
from pyswarm._io.loops.thread import in_thread
from pyswarm._io.registry.dockerconfig import _run_helper


@pytest.mark.real_time
async def test_a_call_gets_a_thread_while_the_application_has_all_of_trios():
    shared = trio.to_thread.current_default_thread_limiter()
    shared.total_tokens = 1
    async with shared:
        with trio.fail_after(60):
            assert await in_thread(sum, (1, 2)) == 3


@pytest.mark.real_time
async def test_a_credential_helper_runs_while_the_application_has_all_threads(tmp_path):
    helper = tmp_path / "docker-credential-own"
    helper.write_text("""#!/bin/sh\necho '{"Username": "ada", "Secret": "s"}'\n""")
    helper.chmod(0o755)
    shared = trio.to_thread.current_default_thread_limiter()
    shared.total_tokens = 1
    async with shared:
        credentials, warning = await _run_helper("own", "host", {"PATH": str(tmp_path)})
    assert credentials is not None and not warning


def test_no_part_of_a_node_uses_trios_shared_limiter():
    root = Path(pyswarm.__file__).parent
    sources = {path: path.read_text(encoding="utf-8") for path in root.rglob("*.py")}
    users = {
        path.relative_to(root).parts[0]
        for path, text in sources.items()
        if "to_thread.run_sync(" in text
        for call in ast.walk(ast.parse(text))
        if isinstance(call, ast.Call) and ast.unparse(call.func).endswith("to_thread.run_sync")
        if "limiter" not in {keyword.arg for keyword in call.keywords}
    }
    assert users <= {"cli", "testing"}
