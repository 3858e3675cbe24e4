"""The benchmarks run and share one output format. Their figures are not checked here."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

BENCHMARKS = Path(__file__).parents[3] / "benchmarks"
FILES = [path for path in BENCHMARKS.glob("*/[a-z]*.py") if path.parent.name != "harness"]


def output_of(*arguments):
    return subprocess.check_output([sys.executable, *map(str, arguments)], text=True, timeout=300)


def test_the_entry_point_lists_every_benchmark():
    listed = {line.partition(" ")[0] for line in output_of(BENCHMARKS).splitlines()}
    names = {path.stem for path in FILES}
    assert "growth" in names and names <= listed


@pytest.mark.release
def test_the_usage_shows_a_command_that_runs():
    assert output_of(BENCHMARKS, "tls", "--help").startswith("usage: python benchmarks tls")


@pytest.mark.release
def test_every_benchmark_imports():
    names = ", ".join(f"{path.parent.name}.{path.stem}" for path in FILES)
    code = f"import {names}; print(all(callable(one.measure) for one in ({names})))"
    assert output_of("-c", f"import sys; sys.path[0] = {str(BENCHMARKS)!r}; {code}") == "True\n"


@pytest.mark.release
def test_raft_benchmark_prints_rows_and_cleans_up(tmp_path):
    options = ["--inflight", "1", "8", "--seconds", "0.1", "--dir", tmp_path, "--json"]
    systems = ["--systems", "disk", "round-trip", "floor", "pyswarm"]
    rows = json.loads(output_of(BENCHMARKS, "raft", *systems, *options))["rows"]
    measured = [row for row in rows if "system" in row]
    assert [(row["system"], row["inflight"]) for row in measured] == [
        ("disk", 1),
        ("round-trip", 1),
        ("floor", 1),
        ("floor", 8),
        ("pyswarm", 1),
        ("pyswarm", 8),
    ]
    for row in measured:
        assert row["value"] > 0 and 0 < row["p50_ms"] <= row["p99_ms"]
    assert {row["unit"] for row in measured[2:]} == {"commits/s"}
    assert {f"pyswarm / floor, {n} in flight" for n in (1, 8)} <= {row["what"] for row in rows}
    assert not list(tmp_path.iterdir())


@pytest.mark.release
def test_database_benchmark_completes_all_steps(tmp_path):
    options = ["--systems", "pyswarm", "--megabytes", "16", "--writes", "64", "--dir", tmp_path]
    rows = json.loads(output_of(BENCHMARKS, "database", *options, "--json"))["rows"]
    assert {"restart", "catching up", "peak memory"} <= {
        row["what"] for row in rows if row["value"]
    }
    assert not list(tmp_path.iterdir())


@pytest.mark.release
def test_features_compares_the_growth_of_a_row_with_that_of_its_work():
    output = output_of(BENCHMARKS, "features", "--only", "ipam: allocate addresses", "--json")
    (row,) = json.loads(output)["rows"]
    assert row["value"] == pytest.approx(row["ms_at_10n"] / row["ms"] / 10, abs=0.01)


@pytest.mark.release
def test_growth_compares_two_sizes():
    options = ["--subjects", "networks", "--factor", "2", "--json"]
    usual, larger = json.loads(output_of(BENCHMARKS, "growth", *options))["rows"]
    assert (usual["what"], larger["what"]) == ("networks: 100", "networks: 200")
    assert larger["ratio"] == pytest.approx(larger["value"] / usual["value"], rel=0.01)
    assert larger["step_ms"] > 0 and larger["restart_step_ms"] > 0


@pytest.mark.release
def test_a_small_swarm_settles_after_each_event_of_a_bad_day():
    options = ["--workers", "9", "--replicas", "3", "--json"]
    rows = json.loads(output_of(BENCHMARKS, "bad_day", *options))["rows"]
    assert [row["unit"] for row in rows] == ["s"] * 6
