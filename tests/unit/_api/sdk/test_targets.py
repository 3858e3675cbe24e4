"""The classes that the control socket serves."""

import importlib
import sys
import threading

from pyswarm._api.sdk import operations

MODULE = """
import sys
from pyswarm._api.sdk.operations import ApiObject

class Slow(ApiObject, target="slow"):
    pass

sys.modules[__name__ + "_events"].pause()
IS_COMPLETE = True
"""


class Events:
    def __init__(self):
        self.paused, self.resumed = threading.Event(), threading.Event()

    def pause(self):
        self.paused.set()
        self.resumed.wait(0.2)  # The lookup ends this early only if it does not wait.


def test_a_lookup_waits_while_another_thread_imports_the_targets_module(tmp_path, monkeypatch):
    (tmp_path / "slow_target.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(operations, "TARGETS", {})
    monkeypatch.setitem(sys.modules, "slow_target_events", events := Events())
    importer = threading.Thread(target=importlib.import_module, args=["slow_target"])
    importer.start()
    try:
        assert events.paused.wait(60)
        assert operations.target_class("slow") is not None
        assert hasattr(sys.modules["slow_target"], "IS_COMPLETE")
    finally:
        events.resumed.set()
        importer.join()
        del sys.modules["slow_target"]
