"""A headless Chromium for tests of pages, driven by its DevTools protocol."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import trio
from trio_websocket import open_websocket_url

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome") or ""
SECONDS_MAX = 60
REPLACED = ("navigated or closed", "context was destroyed", "Cannot find default execution context")
MODIFIERS = {"Alt": 1, "Control": 2, "Meta": 4, "Shift": 8}
KEY_CODES = {
    "Backspace": 8,
    "Tab": 9,
    "Enter": 13,
    "Escape": 27,
    "PageUp": 33,
    "PageDown": 34,
    "End": 35,
    "Home": 36,
    "ArrowLeft": 37,
    "ArrowUp": 38,
    "ArrowRight": 39,
    "ArrowDown": 40,
}


class Navigated(AssertionError):
    """The page was replaced during a call."""


class Browser:
    """One page in a browser."""

    def __init__(self, socket: Any, port: int) -> None:
        self._socket = socket
        self._port = port
        self._number = 0

    async def do(self, method: str, **params: Any) -> dict[str, Any]:
        """Call a method of the protocol and return its result."""
        self._number += 1
        request = {"id": self._number, "method": method, "params": params}
        await self._socket.send_message(json.dumps(request))
        while True:
            answer = json.loads(await self._socket.get_message())
            if answer.get("id") == self._number:
                if any(text in str(answer.get("error")) for text in REPLACED):
                    raise Navigated(answer)
                assert "error" not in answer, answer
                return answer["result"]

    async def run(self, script: str) -> Any:
        """Return the value of an expression; promises are awaited."""
        params = {"expression": script, "awaitPromise": True, "returnByValue": True}
        found = await self.do("Runtime.evaluate", **params)
        assert "exceptionDetails" not in found, found["exceptionDetails"]
        return found["result"].get("value")

    async def until(self, script: str) -> Any:
        """Wait until an expression is true; return its value."""
        with trio.fail_after(SECONDS_MAX):
            while True:
                with suppress(Navigated):
                    if value := await self.run(script):
                        return value
                await trio.sleep(0.05)

    async def press(self, *keys: str) -> None:
        """Press and release each key, such as ``Tab``, ``Shift+Tab`` or ``a``, as a user does."""
        for key in keys:
            *held, name = key.split("+")
            event = {
                "key": name,
                "windowsVirtualKeyCode": KEY_CODES.get(name, 0),
                "modifiers": sum(MODIFIERS[modifier] for modifier in held),
            }
            text = "\r" if name == "Enter" else name * (len(name) == 1)
            await self.do("Input.dispatchKeyEvent", type="keyDown", text=text, **event)
            await self.do("Input.dispatchKeyEvent", type="keyUp", **event)

    @asynccontextmanager
    async def window(self, url: str) -> AsyncIterator[Browser]:
        """Open ``url`` in another window of the same browser, so that both pages are visible."""
        found = await self.do("Target.createTarget", url=url, newWindow=True)
        target = f"ws://127.0.0.1:{self._port}/devtools/page/{found['targetId']}"
        async with open_websocket_url(target) as socket:
            yield Browser(socket, self._port)

    async def screenshot(self, path: Path) -> None:
        """Save the visible part of the page as PNG."""
        found = await self.do("Page.captureScreenshot", format="png")
        path.write_bytes(base64.b64decode(found["data"]))


@asynccontextmanager
async def browser(url: str, *, width: int = 1280, height: int = 800) -> AsyncIterator[Browser]:
    """Open ``url`` in a browser with a new profile."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        options = [
            *("--headless=new", "--no-sandbox", "--disable-gpu", "--remote-debugging-port=0"),
            *("--no-first-run", "--disable-background-networking", "--disable-component-update"),
            *("--disable-sync", "--disable-dev-shm-usage", "--ignore-certificate-errors"),
            *(f"--user-data-dir={profile}", f"--window-size={width},{height}", "about:blank"),
        ]
        process = await trio.lowlevel.open_process(
            [CHROMIUM, *options],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "TMPDIR": profile},
        )
        try:
            port = await _port(Path(profile) / "DevToolsActivePort")
            target = await trio.to_thread.run_sync(_page, port)
            async with open_websocket_url(target, max_message_size=2**26) as socket:
                page = Browser(socket, port)
                await page.do("Page.enable")
                await page.do("Page.navigate", url=url)
                yield page
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()


async def _port(file: Path) -> int:
    with trio.fail_after(SECONDS_MAX):
        while not (file.exists() and (lines := file.read_text().split())):  # noqa: ASYNC110
            await trio.sleep(0.05)
    return int(lines[0])


def _page(port: int) -> str:
    from urllib.request import urlopen

    with urlopen(f"http://127.0.0.1:{port}/json/list", timeout=SECONDS_MAX) as answer:
        pages = [one for one in json.load(answer) if one["type"] == "page"]
    return str(pages[0]["webSocketDebuggerUrl"])


HOSTILE = "<img src=x onerror=alert(1)>"

needs_chromium = pytest.mark.skipif(not CHROMIUM, reason="needs chromium")


async def shows(tab, selector: str, *texts: str) -> None:
    """Wait until an element contains all texts; none of them may have become markup."""
    content = f"document.querySelector({selector!r})?.textContent"
    await tab.until(f"{list(texts)}.every(text => {content}?.includes(text))")
    assert not await tab.run("document.querySelectorAll('[onerror]').length")
