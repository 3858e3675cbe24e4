"""The verdict on the previous release's tests."""

import pytest

from released.previous_tests import listed_differences, new_warnings, problems, run_tests


def test_every_failure_must_be_listed_and_every_listed_test_must_fail():
    has_failed = {"a[1]": True, "a[2]": False, "ab": True, "b": False, "c[1]": True, "c[2]": True}
    assert [*problems(has_failed, ["a", "b", "c[1]", "not run", *listed_differences()])] == [
        "passes, but is listed: b",
        "fails, and is not listed: ab",
        "fails, and is not listed: c[2]",
    ]


@pytest.mark.long
@pytest.mark.parametrize("action", ["always", "error"])
def test_only_a_warning_that_the_release_did_not_issue_is_a_problem(tmp_path, monkeypatch, action):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    files = {
        "pytest.ini": f"[pytest]\nfilterwarnings =\n {action}\n always:old",
        "test_it.py": "def test_it(): import library",
        "own-src/library.py": "from warnings import warn; warn('old, on port 1')",
        "current/library.py": "from warnings import warn; warn('old, on port 2'); warn('new')",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    results = run_tests(tmp_path, tmp_path / "current", ["test_it.py"])
    assert [*new_warnings(tmp_path, results, ["test_it.py"])] == [
        "issues a new warning: test_it.py::test_it: UserWarning: new"
    ]
