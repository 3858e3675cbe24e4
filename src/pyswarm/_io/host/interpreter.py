"""Decides how to start another Python: for the supervisors of tasks, for functions, and for a
node's own process.

``sys.executable`` alone is not enough. In a server that embeds Python it is the server, and in a
frozen application it is the application. The interpreter may also need variables in order to start.
"""

from __future__ import annotations

import os
import re
import shutil
import site
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

import attrs

from pyswarm._io.host.paths import absolute_path
from pyswarm.errors import FailedPrecondition, InvalidArgument, shown

LIBRARY_PATHS = ("LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "DYLD_FRAMEWORK_PATH")
"""The variables by which an interpreter may find its shared libraries."""

PYTHON_NAME = re.compile(r"(python|pypy)[\d.]*[dtw]*(\.exe)?", re.IGNORECASE)
KEYWORD_HINT = (
    'name Python 3.15 or later with the keyword python, as in Cluster.init(python="python3.15") '
    'or ProcessExecutor(python="python3.15")'
)

_FLAGS = {
    "isolated": "-I",
    "ignore_environment": "-E",
    "no_user_site": "-s",
    "no_site": "-S",
    "safe_path": "-P",
    "dont_write_bytecode": "-B",
    "bytes_warning": "-b",
    "optimize": "-O",
}
_REPORTING_OPTIONS = ("importtime", "showrefcount")  # they would write into a task's output


@attrs.frozen
class Interpreter:
    """A Python that can be started. Use :func:`find_interpreter` to get one."""

    path: str
    is_own: bool
    """Whether this is the Python of this process. Only then does the new process inherit this
    process's flags and library paths."""

    def environment(self, base: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return ``base`` with the variables that the interpreter needs, and no others."""
        env = dict(base or {})
        for name, value in host_environment().items():
            if name in LIBRARY_PATHS and value and env.get(name) != value:
                env[name] = os.pathsep.join(filter(None, (env.get(name), value)))
        if self._needs_home:
            env.setdefault("PYTHONHOME", os.environ["PYTHONHOME"])
        return env

    @property
    def _needs_home(self) -> bool:
        return self.is_own and "PYTHONHOME" in os.environ and not sys.flags.ignore_environment

    def helper_command(self, *arguments: str) -> list[str]:
        """Return the command for a program of pyswarm that uses only the standard library."""
        return [self.path, *(("-s", "-P") if self._needs_home else ("-I",)), "-S", *arguments]

    def application_command(self, program: str, *arguments: str) -> list[str]:
        """Return the command for a program that runs the application's code."""
        return [self.path, *(_own_flags() if self.is_own else ()), "-c", program, *arguments]

    def import_path_code(self, path: Iterable[str]) -> str:
        """Return code that sets a new process's import path to ``path``.

        Another interpreter keeps its own library and packages, and gets the application's
        directories after them.
        """
        if self.is_own:
            return f"import sys; sys.path[:] = {list(path)!a}"
        added = [] if _is_frozen() else [entry for entry in path if not _is_library(entry)]
        return f"import sys; sys.path[:] = [*filter(None, sys.path), *{added!a}]"

    def leading_path(self) -> list[str]:
        """Return the import path's entries before the standard library. Only these keep their place
        in ``PYTHONPATH``."""
        path = import_path() if self.is_own else []
        return path[: next((n for n, entry in enumerate(path) if _is_library(entry)), 0)]


def checked_python(python: object) -> str | None:
    """Return :func:`python_path`, and raise ``InvalidArgument`` unless it is a program."""
    path = python_path(python)
    if path is not None and shutil.which(path) is None:
        raise InvalidArgument(
            f"python must name an interpreter, but {path} is not an executable file",
            hint="pass the path of a Python, or leave it out to use the one of this process",
        )
    return path


def python_path(python: object) -> str | None:
    """Return the value of the keyword ``python`` as an absolute path, or as a bare name that is
    looked up in ``PATH``. Raises ``InvalidArgument``."""
    if python is None or python == "":
        return None
    if not isinstance(python, str | os.PathLike):
        raise InvalidArgument(f"python must be the path of an interpreter, not {shown(python)}")
    name = os.fsdecode(python)
    return str(absolute_path(name, "python")) if os.sep in name else name


def find_interpreter(python: str | None = None) -> Interpreter:
    """Return the interpreter that the user has named, or else the one of this process.

    Raises ``FailedPrecondition`` if this process has none.
    """
    if python is not None:
        path = _in_search_path(python)
        if _is_frozen() and os.path.realpath(path) == os.path.realpath(sys.executable):
            raise FailedPrecondition(
                f"{python} is this frozen application, not a Python interpreter", hint=KEYWORD_HINT
            )
        return Interpreter(path, is_own=False)
    if _is_frozen():
        cause = f"{sys.executable} is a frozen application"
    else:
        for path in _candidates():
            if os.path.isfile(path) and os.access(path, os.X_OK):
                return Interpreter(path, is_own=True)
        cause = f"this program is {sys.executable!r}, and {_installed(sys.prefix)} is missing"
    raise FailedPrecondition(
        f"there is no Python interpreter to start, because {cause}", hint=KEYWORD_HINT
    )


def import_path() -> list[str]:
    """Return ``sys.path`` with absolute paths."""
    return [os.path.abspath(entry) for entry in sys.path if isinstance(entry, str | os.PathLike)]


def host_environment() -> dict[str, str]:
    """Return this process's environment, without the libraries that PyInstaller has put first."""
    env = dict(os.environ)
    if hasattr(sys, "_MEIPASS"):
        env.pop("LD_LIBRARY_PATH", None)
        if original := env.pop("LD_LIBRARY_PATH_ORIG", None):
            env["LD_LIBRARY_PATH"] = original
    return env


def _is_frozen() -> bool:
    # Nuitka defines this name.
    return bool(getattr(sys, "frozen", False)) or "__compiled__" in globals()


def _candidates() -> Iterator[str]:
    """Yield the paths that may be this Python, the most likely first."""
    executable = sys.executable or ""
    is_embedded = not sys.orig_argv or "uwsgi" in sys.modules or "mod_wsgi" in sys.modules
    is_named_python = PYTHON_NAME.fullmatch(os.path.basename(executable))
    # An embedded Python guesses its executable from PATH, which may lead to another version.
    if is_named_python and not is_embedded:
        yield executable
    yield from map(_installed, (sys.prefix, sys.exec_prefix, sys.base_prefix))
    with suppress(OSError):
        if not is_embedded and os.path.samefile(executable, "/proc/self/exe"):
            yield executable  # an interpreter under another name, such as platform-python


def _installed(prefix: str) -> str:
    major, minor = sys.version_info[:2]
    threading = "t" if "t" in getattr(sys, "abiflags", "") else ""
    return os.path.join(prefix, "bin", f"python{major}.{minor}{threading}")


def _in_search_path(python: str) -> str:
    """Look up a bare name now, because the new process does not get this one's ``PATH``."""
    return python if os.sep in python else shutil.which(python) or python


def _is_library(entry: str) -> bool:
    """Return whether an entry of the import path belongs to this Python's installation."""
    library = sysconfig.get_path("stdlib")
    own = (library, os.path.join(library, "lib-dynload"), *site.getsitepackages())
    is_archive = re.fullmatch(r"python\d+t?\.zip", os.path.basename(entry))
    return bool(is_archive) or entry in (*own, site.getusersitepackages())


def _own_flags() -> list[str]:
    flags = [flag for name, flag in _FLAGS.items() for _ in range(getattr(sys.flags, name))]
    options = {"dev": True} if sys.flags.dev_mode else {}
    for name, value in {**options, **sys._xoptions}.items():
        if name not in _REPORTING_OPTIONS:
            flags += ["-X", name if value is True else f"{name}={value}"]
    return flags + [f"-W{option}" for option in sys.warnoptions]
