"""Several files merge as ``docker compose config`` and ``docker stack config`` merge them.

The cases are in ``merge_cases.py``, and the answers of Compose 5.5 and the docker CLI 28.2 are in
``golden/merges.jsonl``. After you add a key, record them again as ``RECORD_AGAIN`` says.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

import pytest
import yaml

from unit.compose.merge_cases import BESIDE, EXTENDED, FOLDER, SHELL, cases, loaded, named

ROOT = Path(__file__).parents[3]
ANSWERS = ROOT / "tests" / "golden" / "merges.jsonl"
RECORD_AGAIN = "run pytest --rewrite -m release tests/unit/compose/test_merging.py"

RESET_IN_A_LIST = (
    r"environment: entry reset [13]|(.*labels|sysctls): entry reset 1"
    r"|extra_hosts: entry (reset|overridden) 0"
)
DIFFERENCES = {
    "compose": {
        "Two targets for one published port": (
            r"ports(: merged [0124]-[14]|\.(target|host_ip): merged)"
        ),
        "`!reset` for a name that an earlier list sets": RESET_IN_A_LIST,
        "An empty string for a name, a path or a fixed word": (
            r"(tmpfs|platform|credential_spec\..*|/.*\.(name|file|environment|template_driver)"
            r"|deploy.*\.(mode|endpoint_mode|condition|failure_action)): empty"
        ),
        "A definition of an object that was external": "/secrets: external gets a file",
        "A `driver` for a secret that had a `file`": "/secrets: file becomes a driver",
        "`${A:-{{.Node.ID}}}`": "several: template in a default",
        "`command: one && two`": "several: operator in a command",
    },
    "stack": {
        "Merging ports and secrets": r"ports(: merged 3-3|\.protocol: merged)",
        "Overriding with `false`, 0 or an empty value": (
            r"[^:]*: empty|environment: merged .-3|several: disabled check is enabled"
            r"|(init|tty|stdin_open|read_only|healthcheck.disable): merged"
        ),
        "Merging entries of the top-level sections": (
            r"/(networks|volumes)(: null|(\.(labels|driver_opts|ipam))?: merged)"
            r"|/(secrets|configs)(\.(name|external|labels|template_driver|driver_opts))?"
            r": (merged|repeated|external gets a name)"
        ),
        "Merging health check `test` lists": r"healthcheck(: repeated|\.test: (merged|repeated))",
        "Disabling the health check of an earlier file": "several: health check is disabled",
        "Merging a network's `driver_opts` in a service": (
            r"networks(: merged [12]-2|\.driver_opts: merged)"
        ),
        "`oom_score_adj`, `tmpfs` and newer options of mounts": (
            r"(oom_score_adj|tmpfs|volumes\.(bind\.recursive|volume\.labels|tmpfs(\.mode)?))"
            r": (merged|repeated)"
        ),
        "`!reset` for a name that an earlier list sets": RESET_IN_A_LIST,
        "A later file's `env_file`": "several: file is overridden",
    },
}
"""The cases in which pyswarm differs on purpose, by the documented rows that say why."""

NOT_DEPLOYABLE = {
    "compose": (),
    "stack": (
        *(f"{kind}: merged {form}-1" for kind in ("secrets", "configs") for form in (1, 2)),
        "several: disabled check gets a test",
    ),
}
"""The cases for which the docker CLI prints a file that it cannot deploy."""


@cache
def recorded():
    """Return the file that a tool printed, or None for a refusal, by tool and case."""
    records = map(json.loads, ANSWERS.read_text(encoding="utf-8").splitlines())
    return {(one["tool"], name): one["file"] for one in records for name in one["cases"]}


@cache
def all_cases():
    return cases()


def is_known_to(tool, files):
    """The docker CLI ignores tags, and rejects ``extends``."""
    return tool == "compose" or not any(re.search("!|extends", text) for text in files.values())


def expected_file(dialect, name):
    """Where the docker CLI has no answer, ``extends`` works like a second file, and tags work as
    they do in Compose."""
    questions = (dialect, name), (dialect, name.removesuffix(EXTENDED)), ("compose", name)
    question = next(one for one in questions if is_known_to(one[0], all_cases()[one[1]]))
    assert question in recorded(), RECORD_AGAIN
    return recorded()[question]


@cache
def loaded_answer(text, dialect):
    return loaded({"1.yml": text}, dialect)


def differs(dialect, name):
    """A tool's refusal is no difference, since pyswarm accepts the keys of both tools."""
    if (file := expected_file(dialect, name)) is None:
        return False
    ours = loaded(all_cases()[name], dialect)
    if name.removesuffix(EXTENDED) in NOT_DEPLOYABLE[dialect]:
        return ours is not None
    return ours is None or ours != loaded_answer(json.dumps(file), dialect)


@pytest.mark.long
@pytest.mark.parametrize("dialect", DIFFERENCES)
@pytest.mark.parametrize("is_extended", [False, True])
def test_files_merge_as_in_the_tool_of_their_dialect(dialect, is_extended):
    names = [name for name in all_cases() if name.endswith(EXTENDED) == is_extended]
    listed = re.compile("|".join(DIFFERENCES[dialect].values()))
    assert [name for name in names if not listed.match(name) and differs(dialect, name)] == []


@pytest.mark.parametrize(
    ("dialect", "row"), [(dialect, row) for dialect, rows in DIFFERENCES.items() for row in rows]
)
def test_each_listed_difference_exists_and_is_documented(dialect, row):
    names = [name for name in all_cases() if re.match(DIFFERENCES[dialect][row], name)]
    assert any(differs(dialect, name) for name in names)
    pages = ROOT / "docs/reference/compose.md", ROOT / "src/pyswarm/compose/README.md"
    assert any(f"| {row} |" in page.read_text(encoding="utf-8") for page in pages)


def ask(tool, files, folder):
    """Return the file that a tool prints, or None if it refuses the files."""
    folder.mkdir()
    for name, text in (BESIDE | files).items():
        (folder / name).write_text(text)
    if tool == "compose":
        options = [f"--file={name}" for name in named(files)]
        argv = [shutil.which("docker-compose"), "-p", "shop", "--profile", "*", *options, "config"]
    else:
        argv = [shutil.which("docker"), "stack", "config", "-c", ",".join(named(files))]
    nowhere = {"DOCKER_HOST": f"unix://{folder}/none", "DOCKER_CONFIG": str(folder)}
    done = subprocess.run(argv, cwd=folder, env=SHELL | nowhere, capture_output=True, text=True)
    shutil.rmtree(folder)
    if done.returncode:
        return None
    printed = done.stdout.replace(str(folder), FOLDER)
    if tool == "stack":  # only Compose escapes what it prints
        printed = printed.replace("$", "$$")
    return without_additions(yaml.safe_load(printed))


def without_additions(file):
    """Remove the defaults that a tool spells out, and the dependencies that Compose infers."""
    file.pop("name", None)
    file.pop("version", None)
    if file.get("networks") == {"default": {"name": "shop_default"}}:
        del file["networks"]
    for service in file.get("services", {}).values():
        if service.get("networks") == {"default": None}:
            del service["networks"]
        if "links" in service or "volumes_from" in service:
            service.pop("depends_on", None)
        for kind, directory in (("secrets", "/run/secrets/"), ("configs", "/")):
            for use in service.get(kind, ()):
                if use.get("target") == directory + use["source"]:
                    del use["target"]
    return file


def has_tools():
    if not (shutil.which("docker-compose") and shutil.which("docker")):
        return False
    version = subprocess.run(["docker", "--version"], capture_output=True, text=True).stdout
    return " 28." in version


@pytest.mark.release
def test_the_tools_give_the_recorded_answers(tmp_path, rewrite):
    if not has_tools():
        pytest.skip("this needs docker-compose and the docker CLI 28")
    questions = [
        (tool, name)
        for name, files in all_cases().items()
        for tool in DIFFERENCES
        if is_known_to(tool, files)
    ]

    def answer(number):
        tool, name = questions[number]
        return ask(tool, all_cases()[name], tmp_path / str(number))

    with ThreadPoolExecutor(2) as pool:
        answers = dict(zip(questions, pool.map(answer, range(len(questions))), strict=True))
    if rewrite:
        record(answers)
    else:
        assert [key for key, file in answers.items() if file != recorded().get(key, ())] == []


def record(answers):
    by_answer = {}
    for (tool, name), file in answers.items():
        by_answer.setdefault((tool, json.dumps(file)), []).append(name)
    lines = [
        json.dumps({"tool": tool, "cases": names, "file": json.loads(file)}, separators=(",", ":"))
        for (tool, file), names in by_answer.items()
    ]
    ANSWERS.write_text("\n".join(lines) + "\n", encoding="utf-8")
