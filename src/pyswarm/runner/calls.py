"""The protocol of ``cluster.call``: how arguments reach the task, and how the reply gets back.

The arguments arrive in a secret file. The reply is the task's last output, in base64 on marked
lines, so it reaches the caller as logs do: straight from the node, and not through the Raft log.
Others may read logs, so it is encrypted with a random key of this call, from another secret file.
"""

from __future__ import annotations

import atexit
import os
import sys
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable
from contextlib import suppress
from hashlib import shake_256

from pyswarm.runner.ending import abandon_background_work, flush_files
from pyswarm.runner.functions import finish, load
from pyswarm.runner.packing import pack, unpack
from pyswarm.runner.plain import are_plain_arguments, is_plain_result

TYPE_CHECKING = False  # importing ``typing`` would slow down every ``cluster.call``
if TYPE_CHECKING:
    from typing import Any, NoReturn

CALL = "call"
"""The runner calls the function once, with stored arguments, and reports its result."""

ARGUMENTS_FILE = ".pyswarm-arguments"
"""The name of the secret file that holds the arguments of a call."""

ARGUMENT_TYPES_FILE = ".pyswarm-argument-types"
"""The name of the secret file that holds the type tags of those arguments, if they have any."""

KEY_FILE = ".pyswarm-reply-key"
"""The name of the secret file that holds the key of the reply. A caller of 1.5 sends none."""

ENCRYPTED = b"\xc1"  # begins an encrypted reply; MessagePack never uses this byte
KEY_BYTES, NONCE_BYTES = 32, 16

RESULT_BYTES_MAX = 8 * 1024 * 1024
"""In base64, a result must fit into the part of a task's log that survives rotation."""

ERROR_CHARACTERS_MAX = 64 * 1024  # the limit for an exception's message, and for its traceback

MARK = "pyswarm-reply:"
LINE_CHARACTERS = 16_000  # container engines split longer lines


def run_and_reply(name: str) -> NoReturn:
    """Call the function ``module:name``, write the reply, and end the process."""
    # The function's own output goes to stderr, so that it cannot interleave with the reply.
    output = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    pid, key = os.getpid(), b""
    with suppress(FileNotFoundError):
        key = _read_secret(KEY_FILE)
    atexit.register(flush_files, pid)
    try:
        reply = _call(name)
    except BaseException as error:
        if os.getpid() != pid:
            raise  # a child that the function has forked ends as it would in any program
        reply = pack({"error": describe_error(error)})
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    if os.getpid() != pid:
        os._exit(0)  # only the original process replies
    if key:
        nonce = os.urandom(NONCE_BYTES)  # a call that is retried keeps its key
        reply = ENCRYPTED + nonce + _apply_keystream(reply, key + nonce)
    text = b2a_base64(reply, newline=False).decode()
    output.write("\n")  # an interpreter's start-up code may have left a line open
    for start in range(0, len(text), LINE_CHARACTERS):
        output.write(f"{MARK}{text[start : start + LINE_CHARACTERS]}\n")
    output.close()
    abandon_background_work()
    sys.exit(0)


def _call(name: str) -> bytes:
    packed, tags = _read_secret(ARGUMENTS_FILE), b""
    with suppress(FileNotFoundError):
        tags = _read_secret(ARGUMENT_TYPES_FILE)
    function = load(name)
    args, kwargs, *_ = unpack(packed)
    if tags or not are_plain_arguments(function, args, kwargs):
        from pyswarm.runner.values import unpack_arguments

        args, kwargs = unpack_arguments(function, packed, tags)
    reply = _reply(function, finish(function, function(*args, **kwargs)))
    if len(reply) > RESULT_BYTES_MAX:
        raise ValueError(
            f"the result has {len(reply)} bytes, which is above the limit of {RESULT_BYTES_MAX}; "
            "store it elsewhere and return its location"
        )
    return reply


def _read_secret(name: str) -> bytes:
    with open(os.path.join(os.environ["PYSWARM_SECRETS_DIR"], name), "rb") as file:
        return file.read()


def _reply(function: Callable[..., Any], result: object) -> bytes:
    if is_plain_result(function, result):
        return pack({"result": result, "types": {}})
    from pyswarm.model.custom_objects.round_trip import ConversionError
    from pyswarm.runner.values import pack_result

    try:
        return pack_result(function, result)
    except ConversionError as error:
        raise TypeError(f"the result cannot be sent: {error}") from None


def describe_error(error: BaseException) -> list[str]:
    """Return an exception's class, message and traceback, whatever its own methods do."""
    import traceback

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


def _apply_keystream(data: bytes, seed: bytes) -> bytes:
    """Encrypt or decrypt with SHAKE256 as a stream cipher. Importing cryptography would slow down
    every call, and readers of a log cannot change it, so no authentication is needed."""
    stream = shake_256(seed).digest(len(data))
    return (int.from_bytes(data) ^ int.from_bytes(stream)).to_bytes(len(data))


def extract_reply(stdout: str, key: bytes) -> bytes:
    """Return the reply in a task's output; it is empty if there is none. The runners of earlier
    releases do not encrypt it."""
    lines = (line.removeprefix(MARK) for line in stdout.split("\n") if line.startswith(MARK))
    if not (reply := a2b_base64("".join(lines))).startswith(ENCRYPTED):
        return reply
    start = len(ENCRYPTED) + NONCE_BYTES
    return _apply_keystream(reply[start:], key + reply[len(ENCRYPTED) : start])
