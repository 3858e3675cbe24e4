"""Output that ``cluster.run`` must return unchanged, for the tests of every executor."""

import pytest

from pyswarm import FailedPrecondition

LONG = "head -c {} /dev/zero | tr '\\0' x"
OUTPUTS = {
    r"printf 'a\r\n\nb'": b"a\r\n\nb",
    r"printf '\377\0\n'": b"\xff\0\n",
    f"{LONG.format(2**21 + 5)}; echo; echo y": b"x" * (2**21 + 5) + b"\ny\n",
    f"{LONG.format(2**20)}; echo; printf y": b"x" * 2**20 + b"\ny",
    r"yes € | head -n 20000 | tr -d '\n'; echo": "€".encode() * 20000 + b"\n",
}


def check_output_is_unchanged(cluster, **options) -> None:
    for script, expected in OUTPUTS.items():
        done = cluster.run(["sh", "-c", f"f() {{ {script}; }}; f; f >&2"], **options)
        assert (done.stdout_bytes == expected, done.stderr_bytes == expected) == (True, True), (
            script
        )


def check_cut_output_raises(cluster, **options) -> None:
    done = cluster.run(["sh", "-c", f"{LONG.format(40 * 2**20)}; echo hi >&2; exit 3"], **options)
    assert (done.exit_code, done.stderr, len(done.stdout_tail) >> 10) == (3, "hi\n", 16 * 1024)
    for name in ("stdout", "stdout_bytes"):
        with pytest.raises(FailedPrecondition, match="stdout_tail"):
            getattr(done, name)
    assert done.to_dict()["stdout"] is None
