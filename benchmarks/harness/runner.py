"""The command line and the output format of every benchmark.

The parameters of a benchmark's ``measure`` function are its options, and their defaults give their
types: ``rounds: int = 5`` becomes ``--rounds``, ``False`` a flag, a tuple a list of values, and a
parameter without a default a positional argument. The module's docstring is the help text.
"""

from __future__ import annotations

import argparse
import inspect
import json
import platform
import sys
from collections.abc import Callable, Collection, Iterable
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any

Row = dict[str, Any]
COLUMNS = ("what", "value", "unit", "workload")


class Unavailable(Exception):
    """Something that a benchmark needs is not installed, or did not start."""


def row(what: str, value: float, unit: str, workload: str = "", **details: object) -> Row:
    """Return one figure. Consecutive rows with the same ``workload`` share a heading."""
    whole = {"what": what, "value": value, "unit": unit, "workload": workload, **details}
    return {name: _rounded(one) for name, one in whole.items()}


def _rounded(value: object) -> object:
    """Round a float to four significant digits, but never beyond its integer part."""
    if not isinstance(value, float):
        return value
    return round(value) if abs(value) >= 1000 else float(f"{value:.4g}")


def main(measure: Callable[..., Any], **choices: Collection[str]) -> None:
    """Run ``measure`` with the options of the command line, and print its rows as they come.

    ``measure`` may be a trio function. ``choices`` limits the values of options.
    """
    options = vars(_parser(measure, choices).parse_args())
    as_json = options.pop("json")
    with redirect_stdout(sys.stderr if as_json else sys.stdout):
        try:
            rows = _print_table(complete(partial(measure, **options)))
        except Unavailable as error:
            raise SystemExit(f"This benchmark cannot run: {error}") from None
    if as_json:
        name = Path(inspect.getfile(measure)).stem
        print(json.dumps({"benchmark": name, "python": platform.python_version(), "rows": rows}))


def complete(function: Callable[[], Any]) -> Any:
    """Call ``function``, under trio if it is asynchronous, and return its result."""
    if not inspect.iscoroutinefunction(function):
        return function()
    import trio

    return trio.run(function)


def _parser(
    measure: Callable[..., Any], choices: dict[str, Collection[str]]
) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f"python benchmarks {Path(inspect.getfile(measure)).stem}",
        description=sys.modules[measure.__module__].__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    for name, parameter in inspect.signature(measure).parameters.items():
        default, flag = parameter.default, "--" + name.replace("_", "-")
        if default is parameter.empty:
            parser.add_argument(name)
        elif default is False:
            parser.add_argument(flag, action="store_true")
        else:
            is_list = isinstance(default, tuple)
            parser.add_argument(
                flag,
                type=type(default[0] if is_list else default),
                nargs="+" if is_list else None,
                choices=choices.get(name),
                default=default,
                help="default: %(default)s" if default else None,
            )
    parser.add_argument("--json", action="store_true", help="print the rows as one JSON object")
    return parser


def _print_table(rows: Iterable[Row]) -> list[Row]:
    printed: list[Row] = []
    for one in rows:
        if one["workload"] != (printed[-1]["workload"] if printed else ""):
            print(("\n" if printed else "") + one["workload"])
        details = "  ".join(f"{name}={value}" for name, value in one.items() if name not in COLUMNS)
        line = f"  {one['what']:<48} {one['value']:>11,} {one['unit']:<10} {details}"
        print(line.rstrip(), flush=True)
        printed.append(one)
    return printed
