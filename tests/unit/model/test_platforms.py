"""Which machine runs an image for which platform."""

from __future__ import annotations

import pytest

from pyswarm.model.parse import parse_platform
from pyswarm.model.platforms import can_run


@pytest.mark.parametrize(
    ("machine", "images", "others"),
    [
        (
            "linux/x86_64",
            ["linux/amd64", "Linux/X86-64", "linux/amd64/v1", "linux/386", "linux/", "/amd64", "/"],
            ["linux/amd64/v3", "linux/arm64", "windows/amd64", "windows/"],
        ),
        (
            "linux/aarch64",
            ["linux/arm64", "linux/arm64/v8", "linux/arm/v7", "linux/arm"],
            ["linux/arm64/v9", "linux/amd64", "linux/386"],
        ),
        (
            "linux/armv7l",
            ["linux/arm", "linux/arm/v7", "linux/arm/v6", "linux/armhf", "linux/armv7l"],
            ["linux/arm/v8", "linux/arm64"],
        ),
        ("linux/armv6l", ["linux/arm", "linux/arm/v6", "linux/armel"], ["linux/arm/v7"]),
        ("linux/i686", ["linux/386", "linux/i386"], ["linux/amd64"]),
        ("linux/riscv64", ["linux/riscv64"], ["linux/amd64"]),
        ("macOS/arm64", ["darwin/arm64"], ["linux/arm64"]),
    ],
)
def test_platform_runs_only_compatible_images(
    machine: str, images: list[str], others: list[str]
) -> None:
    node = parse_platform(machine)
    found = {image: can_run(node, parse_platform(image)) for image in [*images, *others]}
    assert found == {**dict.fromkeys(images, True), **dict.fromkeys(others, False)}
