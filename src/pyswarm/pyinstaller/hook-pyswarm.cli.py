"""Bundles the commands, which are imported on first use, if the application has the CLI."""

from PyInstaller.utils.hooks import collect_submodules

hiddenimports: list[str] = collect_submodules("pyswarm.cli")
