"""``Path.exists`` and its like answer False for any error, which would pass for missing data."""

import re
from pathlib import Path

import pyswarm

SOURCE = Path(pyswarm.__file__).parent
CHECK = re.compile(r"\.(exists|is_file|is_dir|is_socket)\(\)|[^`]Path\.(exists|is_[fds])")
HARMLESS = {
    "_api/docker_server/hostinfo.py": "a file of the kernel",
    "executors/process/cgroups.py": "the same",
    "executors/directories.py": "whether systemd runs",
    "_api/sdk/backends/docker/connection.py": "a word that may be the name of a context",
    "_api/sdk/workloads/code_files.py": "a member of an archive",
    "runner/services.py": "the read that follows reports the error",
}


def test_the_source_tests_paths_with_functions_that_report_errors():
    files = [file for file in SOURCE.rglob("*.py") if CHECK.search(file.read_text("utf-8"))]
    assert {file.relative_to(SOURCE).as_posix() for file in files} == HARMLESS.keys()
