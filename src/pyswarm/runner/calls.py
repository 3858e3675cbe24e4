"""Both ends of ``cluster.call``: the caller's arguments, and the task's reply.

The arguments arrive in a secret file. The reply is the task's last output, in base64 on marked
lines, so it reaches the caller as logs do: straight from the node, and not through the Raft log.
"""

from __future__ import annotations

import os
import sys
import traceback
from base64 import b64decode, b64encode
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from pyswarm.model.functions import ARGUMENT_TYPES_FILE, ARGUMENTS_FILE
from pyswarm.model.round_trip import ConversionError
from pyswarm.runner.functions import finish, load
from pyswarm.runner.values import pack, pack_result, unpack_arguments

RESULT_BYTES_MAX = 8 * 1024 * 1024
"""In base64, a result must fit into the part of a task's log that survives rotation."""

ERROR_CHARACTERS_MAX = 64 * 1024  # of an exception's message, and of its traceback

MARK = "pyswarm-reply:"
LINE_CHARACTERS = 16_000  # container engines split longer lines


def answer(name: str) -> NoReturn:
    """Call the function ``module:name``, write the reply, and end the process."""
    # The function's own output goes to stderr, so that it cannot get between the reply's lines.
    output = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    try:
        reply = _call(name)
    except BaseException as error:
        reply = pack({"error": _described(error)})
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    text = b64encode(reply).decode()
    output.write("\n")  # an interpreter's start-up code may have left a line open
    for at in range(0, len(text), LINE_CHARACTERS):
        output.write(f"{MARK}{text[at : at + LINE_CHARACTERS]}\n")
    output.flush()
    os._exit(0)  # threads that the function has left running must not delay the result


def _call(name: str) -> bytes:
    secrets = Path(os.environ["PYSWARM_SECRETS_DIR"])
    packed, types = (secrets / ARGUMENTS_FILE).read_bytes(), secrets / ARGUMENT_TYPES_FILE
    tags = types.read_bytes() if types.exists() else b""
    function = load(name)
    args, kwargs = unpack_arguments(function, packed, tags)
    result = finish(function, function(*args, **kwargs))
    try:
        reply = pack_result(function, result)
    except ConversionError as error:
        raise TypeError(f"the result cannot be sent: {error}") from None
    if len(reply) > RESULT_BYTES_MAX:
        raise ValueError(
            f"the result has {len(reply)} bytes, which is above the limit of {RESULT_BYTES_MAX}; "
            "store it elsewhere and return its location"
        )
    return reply


def _described(error: BaseException) -> list[str]:
    """Return an exception's class, message and traceback, whatever its own methods do."""
    cls = type(error)
    name = f"{cls.__module__}.{cls.__qualname__}".removeprefix("builtins.")
    try:
        message = str(error)
    except BaseException:
        message = "<exception str() failed>"
    try:
        trace = "".join(traceback.format_exception(error))
    except BaseException:
        trace = "".join(traceback.format_tb(error.__traceback__))
    texts = [name, message[:ERROR_CHARACTERS_MAX], trace[-ERROR_CHARACTERS_MAX:]]
    # An undecodable file name leaves surrogates, which the caller could neither print nor log.
    return [text.encode(errors="backslashreplace").decode() for text in texts]


def reply_in(stdout: str) -> bytes:
    """Return the reply in a task's output; it is empty if there is none."""
    lines = (line.removeprefix(MARK) for line in stdout.split("\n") if line.startswith(MARK))
    return b64decode("".join(lines))
