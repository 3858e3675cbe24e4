"""The recorded stack files of ``golden/stacks/cases.jsonl``, and a loader for them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from pyswarm.compose import Stack, load_stack

FOLDER = Path(__file__).parents[1] / "golden" / "stacks"
RECORDS = map(json.loads, (FOLDER / "cases.jsonl").read_text(encoding="utf-8").splitlines())
CASES = {case["name"]: case for case in RECORDS}
WRONG = [name for name, case in CASES.items() if case["kind"] == "wrong"]


def sources(case: dict[str, Any]) -> dict[str, Any]:
    return {
        "files": [str(FOLDER / case["name"] / file) for file in case["files"]],
        "env": {"HOME": "/home/user", **case["env"]},
        "dialect": "stack",
        "profiles": ["*"],  # the recordings have every service
        "read": lambda path: Path(path).read_bytes(),
    }


def load(case: dict[str, Any]) -> Stack:
    return load_stack("shop", **sources(case))
