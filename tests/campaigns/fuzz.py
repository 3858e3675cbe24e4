"""Coverage-guided fuzzing of the parsers.

    PYTHONPATH=tests python -m campaigns.fuzz [--seconds 600] [--seed 1] [NAME ...]

Needs ``pip install atheris``. One parser follows the other, each in a process of its own, with a
cap on its memory and on the time of one input. All times are those of the processor, so a busy
machine changes nothing, and the command may run at idle priority. Each parser's line is printed
when it is done; to go on after a stop, name those that have none. An input that is neither read nor
refused is printed and kept in a file.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import tempfile
from contextlib import redirect_stderr
from io import StringIO
from pathlib import Path
from typing import Any

MEMORY_MB = 1024
INPUT_S = 10
WALL_S = 100_000
"""libFuzzer's wall-clock timeout cannot be disabled, so it is set very high."""
INPUT_BYTES_MAX = 4096


def main() -> int:
    import atheris

    with redirect_stderr(StringIO()), atheris.instrument_imports(include=["pyswarm", "parsers"]):
        from parsers import PARSERS
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument(
        "--seconds", type=int, default=600, help="processor time for each parser (not wall time)"
    )
    options.add_argument("--seed", type=int, default=1)
    options.add_argument("names", nargs="*", metavar="NAME", help=", ".join(PARSERS))
    chosen = options.parse_args()
    broken = []
    for name in chosen.names or PARSERS:
        with tempfile.TemporaryDirectory() as corpus, tempfile.TemporaryFile() as output:
            child = os.fork()
            if not child:
                os.dup2(output.fileno(), sys.stderr.fileno())
                fuzz(PARSERS[name], Path(corpus), chosen.seconds, chosen.seed)
            _, status = os.waitpid(child, 0)
            output.seek(0)
            said = output.read().decode("utf-8", "replace").splitlines()
        print(f"{name}: {next((one for one in reversed(said) if 'exec/s' in one), '')}", flush=True)
        if status:
            broken.append(name)
            print("\n".join(said[-40:]), flush=True)
    print(f"{len(broken)} broken: {', '.join(broken)}" if broken else "all read or refuse")
    return 1 if broken else 0


def fuzz(parser: Any, corpus: Path, seconds: int, seed: int) -> None:
    """Run libFuzzer in this process; it does not return."""
    import atheris

    from parsers.limits import stop

    def read(data: bytes) -> None:
        signal.setitimer(signal.ITIMER_VIRTUAL, INPUT_S)
        try:
            parser.read(data)
        except parser.refuses:
            pass
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)

    signal.signal(signal.SIGVTALRM, stop)
    signal.signal(signal.SIGPROF, lambda *_: os.kill(os.getpid(), signal.SIGUSR1))
    signal.setitimer(signal.ITIMER_PROF, seconds)
    for number, right in enumerate(parser.right):
        (corpus / str(number)).write_bytes(right)
    limits = (f"-rss_limit_mb={MEMORY_MB}", f"-timeout={WALL_S}", f"-max_len={INPUT_BYTES_MAX}")
    atheris.Setup([sys.argv[0], *limits, f"-seed={seed}", str(corpus)], read)
    atheris.Fuzz()


if __name__ == "__main__":
    sys.exit(main())
