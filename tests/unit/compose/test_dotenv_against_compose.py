"""The compose dialect reads generated env files as the real ``docker compose config`` does."""

from __future__ import annotations

import json
import random
import shutil
import subprocess

import pytest

from pyswarm.compose import load_stack
from pyswarm.errors import InvalidArgument

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(shutil.which("docker-compose") is None, reason="there is no docker-compose"),
]

SHELL = {"SHELL_VAR": "from shell", "EMPTY": ""}
OWN = {"OWN": "own", "EMPTY": "own too"}
NAMES = ["A", "B", "C", "a.b", "x-y", "5", "L[0]", "é", "exported", "OWN", "SHELL_VAR"]
PIECES = [
    *("x", "é", " ", "\t", "#", " #", "=", ":", "'", '"', "\\", "{", "}", "\N{NO-BREAK SPACE}"),
    *("\\n", "\\t", "\\b", "\\d", "\\\\", "\\'", '\\"', "\\$", "\\0", "\\0101", "\\0999", "C:\\U"),
    *("$", "$$", "$5", "$A", "${B}", "$OWN", "$SHELL_VAR", "${COMPOSE_PROJECT_NAME}", "$DOT"),
    *("${C:-d}", "${EMPTY-d}", "${EMPTY:-$A}", "${A:+${B}}", "${NONE+y}"),
]


def line(rng):
    if rng.random() < 0.1:
        return rng.choice(["", "  ", "# comment", f"{rng.choice(NAMES)}"])
    value = "".join(rng.choices(PIECES, k=rng.randrange(5)))
    quote = rng.choice(["", "", "'", '"', '"'])
    if quote:
        value = quote + value + rng.choice(["", "", "\nmore"]) + quote
    start, sign = rng.choice(["", "", " ", "export "]), rng.choice(["=", "=", "=", " = ", ": "])
    return f"{start}{rng.choice(NAMES)}{sign}{value}{rng.choice(['', '', ' # note', ' '])}"


def project(folder, cases):
    """Write one service for each list of env files, and return the path of the compose file."""
    services = {}
    for number, files in enumerate(cases):
        names = [f"{number}-{index}.env" for index in range(len(files))]
        for name, text in zip(names, files, strict=True):
            (folder / name).write_bytes(text.encode())
        services[f"s{number}"] = {"image": "x", "env_file": names, "environment": OWN}
    (folder / ".env").write_text("DOT=#dot\n")
    (folder / "compose.yaml").write_text(json.dumps({"services": services}))
    return folder / "compose.yaml"


def ours(path):
    def read(name):
        with open(name, "rb") as file:
            return file.read()

    stack = load_stack("shop", [str(path)], env=SHELL, read=read, dialect="compose")
    (spec,) = stack.services.values()
    return dict(one.split("=", 1) for one in spec.task.container.env)


def theirs(path):
    """Return each service's variables, or None if Compose refuses the project."""
    nowhere = {"DOCKER_HOST": f"unix://{path.parent}/none", "DOCKER_CONFIG": str(path.parent)}
    argv = [shutil.which("docker-compose"), "-p", "shop", "-f", path, "config", "--format", "json"]
    done = subprocess.run(argv, env=SHELL | nowhere, capture_output=True)
    if done.returncode:
        return None
    services = json.loads(done.stdout)["services"]
    return [
        {key: x.replace("$$", "$") for key, x in services[f"s{number}"]["environment"].items()}
        for number in range(len(services))
    ]


@pytest.mark.seeds("seed", range(2))
def test_generated_env_files_give_the_values_of_compose(seed, tmp_path):
    rng = random.Random(seed)
    accepted, refused = [], []
    for _ in range(400):
        files = ["".join(f"{line(rng)}\n" for _ in range(3)) for _ in range(rng.choice([1, 2]))]
        try:
            accepted.append((files, ours(project(tmp_path, [files]))))
        except InvalidArgument as error:
            if "follows a closing quote" not in str(error):
                refused.append(files)
    assert len(accepted) > 200
    expected = theirs(project(tmp_path, [files for files, _ in accepted]))
    for number, (files, found) in enumerate(accepted):
        # Compose refuses a whole project for one file, so then each case is tried alone.
        alone = [expected[number]] if expected else theirs(project(tmp_path, [files]))
        assert [found] == alone, files
    for files in refused[:20]:
        found = theirs(project(tmp_path, [files]))
        assert found is None or any(key.split() != [key] for key in found[0]), files
