"""Bundles what PyInstaller's analysis cannot see: the modules that are imported on first use, the
dashboard's files, and the source code of the programs that run in another Python."""

import os

from PyInstaller.utils.hooks import collect_data_files, collect_submodules

# These would bring in pytest, Hypothesis and click. They are bundled if the application uses them.
_FOR_DEVELOPMENT = ("pyswarm/testing", "pyswarm/cli", "pyswarm/pyinstaller")

datas: list[tuple[str, str]] = collect_data_files(
    "pyswarm", include_py_files=True, excludes=["**/*.pyi", "**/*.md"]
)
hiddenimports: list[str] = [
    f"{folder}/{os.path.basename(file)}".removesuffix(".py")
    .removesuffix("/__init__")
    .replace("/", ".")
    for file, folder in datas
    if file.endswith(".py")
    and not file.endswith("__main__.py")
    and not folder.startswith(_FOR_DEVELOPMENT)
]
# From version 26.2 on, attrs also imports modules on first use, and trio needs one of them.
hiddenimports += [*collect_submodules("attr"), *collect_submodules("attrs")]
