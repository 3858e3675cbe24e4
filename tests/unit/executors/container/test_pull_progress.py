"""Pull progress, computed from the output of dockerd 20.10 and Podman 4.3."""

from __future__ import annotations

from typing import Any

from pyswarm.executors.container.pulls import PullProgress


def line(status: str, layer: str, current: int = 0, total: int = 0) -> dict[str, Any]:
    detail = {"current": current, "total": total} if total else {}
    return {"status": status, "progressDetail": detail, "id": layer}


def test_layers_and_bytes_are_counted_once() -> None:
    progress = PullProgress("big:1")
    assert str(progress) == "pulling big:1"
    for update in (
        {"status": "Pulling from big", "id": "1"},
        line("Already exists", "a"),
        line("Pulling fs layer", "b"),
        line("Pulling fs layer", "c"),
        line("Downloading", "b", 6_900_000, 60_000_000),
        line("Downloading", "b", 30_000_000, 60_000_000),
        line("Downloading", "c", 12_000_000, 30_000_000),
    ):
        progress.note(update)
    assert str(progress) == "pulling big:1: 0 of 2 layers, 42 MB"
    progress.note(line("Download complete", "b"))
    progress.note(line("Extracting", "b", 1_000, 60_000_000))
    progress.note(line("Pull complete", "b"))
    progress.note({"status": "Status: Downloaded newer image for big:1"})
    assert str(progress) == "pulling big:1: 1 of 2 layers, 72 MB"
