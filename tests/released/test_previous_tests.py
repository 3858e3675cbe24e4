"""The verdict on the previous release's tests."""

from released.previous_tests import listed_differences, problems


def test_every_failure_must_be_listed_and_every_listed_test_must_fail():
    has_failed = {"a[1]": True, "a[2]": False, "ab": True, "b": False, "c[1]": True, "c[2]": True}
    assert [*problems(has_failed, ["a", "b", "c[1]", "not run", *listed_differences()])] == [
        "passes, but is listed: b",
        "fails, and is not listed: ab",
        "fails, and is not listed: c[2]",
    ]
