"""When the failure of a plug-in is reported, and when its report ends."""

import pytest

from pyswarm._runtime.plugins.plugin_faults import PluginFaults


class Faults(PluginFaults):
    def __init__(self):
        self.time = 0
        super().__init__(lambda: self.time)

    def at(self, time):
        self.time = time
        return self


@pytest.fixture
def faults():
    faults = Faults()
    assert faults.note_failure("vault", "sealed")
    return faults


def test_a_lasting_failure_is_reported_with_its_last_error(faults):
    assert not faults.at(9).note_failure("vault", "timeout")
    assert faults.problems() == []
    assert faults.at(10).problems() == ["vault is failing: timeout"]


def test_only_a_success_for_the_same_subject_ends_a_failure(faults):
    faults.clear("vault", "another secret")
    faults.clear("another driver")
    assert faults.at(10).problems()
    faults.clear("vault")
    assert faults.problems() == []


def test_a_failure_that_does_not_recur_is_forgotten(faults):
    faults.at(60).note_failure("vault", "sealed")
    assert faults.at(149).problems()
    assert faults.at(150).problems() == []


def test_an_error_that_differs_in_every_call_rarely_changes_the_report(faults):
    reports = set()
    for second in range(10, 40):
        faults.at(second).note_failure("vault", f"request {second}")
        reports.update(faults.problems())
    assert reports == {f"vault is failing: request {second}" for second in (10, 20, 30)}
