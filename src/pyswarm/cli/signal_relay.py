"""The signals of ``pyswarm lock run``.

While it waits for the lock, a signal ends it, but only after it has left the queue. From then on,
signals are passed on to the command and never raise an exception, which would release the lock.

The terminal sends the signals of its keys to the command too, so these must not be passed on. A
handler cannot see who has sent a signal, so a thread receives them with ``sigwaitinfo`` instead.
"""

from __future__ import annotations

import _thread
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from typing import Self

from pyswarm._api.sdk.leases.leased_command import has_terminal

RELAYED = ("HUP", "INT", "QUIT", "ABRT", "USR1", "USR2", "ALRM", "TERM", "XCPU", "WINCH")
KEYS = ("INT", "QUIT")


class SignalRelay:
    """Handles signals during its block. Enter it before any other thread is started."""

    def __init__(self) -> None:
        self.send: Callable[[int, bool], object] | None = None
        """Passes a signal on, given its number and whether it comes from the terminal."""
        self._fatal = 0  # the signal that ends this process at the end of the block
        self._has_ctrl_c = False
        self._restore = ExitStack()

    def __enter__(self) -> Self:
        for number in _not_ignored(RELAYED):
            self._restore.callback(signal.signal, number, signal.signal(number, self._handle))
        if sys.platform != "darwin" and has_terminal() and (keys := _not_ignored(KEYS)):
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, keys)
            self._restore.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
            threading.Thread(target=self._receive, args=(keys,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._restore.close()
        if self._fatal:
            signal.signal(self._fatal, signal.SIG_DFL)
            signal.raise_signal(self._fatal)

    def note_status(self, status: int) -> None:
        """End with SIGINT if Ctrl-C has ended the command. Only then does a calling script stop."""
        if self._has_ctrl_c and status == 128 + signal.SIGINT:
            self._fatal = signal.SIGINT

    def _handle(self, number: int, _: object) -> None:
        if self.send is not None:
            # macOS has no `sigwaitinfo`, so the terminal is taken for the sender if it can be.
            is_key = sys.platform == "darwin" and number in _not_ignored(KEYS)
            self._pass_on(number, is_key and has_terminal(as_foreground=True))
        elif number == signal.SIGINT:
            raise KeyboardInterrupt
        elif number != signal.SIGWINCH and not self._fatal:  # `timeout` sends its signal twice
            self._fatal = number
            raise SystemExit(128 + number)

    def _receive(self, keys: list[signal.Signals]) -> None:
        while True:
            info = signal.sigwaitinfo(keys)  # type: ignore[attr-defined, unused-ignore]
            if self.send is not None:
                is_from_kernel = info.si_code > 0
                self._pass_on(info.si_signo, is_from_kernel)
            else:
                _thread.interrupt_main(signal.Signals(info.si_signo))
                # That does not interrupt a system call, but a harmless signal does.
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGWINCH)

    def _pass_on(self, number: int, is_from_terminal: bool) -> None:
        assert self.send is not None
        self._has_ctrl_c |= is_from_terminal and number == signal.SIGINT
        self.send(number, is_from_terminal)


def _not_ignored(names: tuple[str, ...]) -> list[signal.Signals]:
    """Return these signals, except those that this process ignores, as under ``nohup``, and those
    with a handler that Python could not restore, such as that of ``faulthandler``."""
    numbers = (signal.Signals[f"SIG{name}"] for name in names)
    return [number for number in numbers if signal.getsignal(number) not in (signal.SIG_IGN, None)]
