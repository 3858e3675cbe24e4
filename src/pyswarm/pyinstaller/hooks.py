"""The entry point by which PyInstaller finds the hook."""

import os


def directories() -> list[str]:
    """Return the directories that contain hooks."""
    return [os.path.dirname(__file__)]
