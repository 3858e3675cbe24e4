"""Causes are derived from the texts that releases and Docker write, and never from a quotation."""

import pytest

from pyswarm.model.rules import stored_texts
from pyswarm.model.rules.causes import ErrorCause, StatusCause, error_cause, status_cause

MARKERS = [text for name, text in vars(stored_texts).items() if name.isupper()]


@pytest.mark.parametrize(
    ("err", "cause"),
    [
        ("", ErrorCause.OTHER),
        ("task: non-zero exit (1)", ErrorCause.EXITED),
        ("task: non-zero exit (137): dockerexec: unhealthy container", ErrorCause.UNHEALTHY),
        ("task: non-zero exit (137): out of memory", ErrorCause.OUT_OF_MEMORY),
        ("node restarted", ErrorCause.NODE_RESTARTED),
        ("assigned node no longer meets constraints", ErrorCause.NODE_UNFIT),
        ("preempted by web", ErrorCause.PREEMPTED),
        ("the start was given up: mounting took more than 60 s", ErrorCause.START_HUNG),
        ("No such image: web:1", ErrorCause.NO_IMAGE),
        ("cannot pull image web:1: unauthorized", ErrorCause.PULL_FAILED),
        ("cannot pull image web:1: the pull made no progress for 60 s", ErrorCause.PULL_STALLED),
        ("secret key: driver vault failed", ErrorCause.SECRET_DRIVER),
    ],
)
def test_an_error_names_its_cause(err, cause):
    assert error_cause(err) is cause


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        ("started", StatusCause.OTHER),
        ("unhealthy", StatusCause.UNHEALTHY),
        ("stopped with its node", StatusCause.INTERRUPTED),
        ("the node was stopped", StatusCause.NODE_STOPPED),
        ("preparing: waiting for a secret driver", StatusCause.WAITS_FOR_DRIVER),
        (f"finished: {stored_texts.OUTPUT_LOST}", StatusCause.OUTPUT_LOST),
    ],
)
def test_a_status_message_names_its_cause(message, cause):
    assert status_cause(message) is cause


def test_the_exception_of_a_program_cannot_imitate_a_cause():
    errors = [f"task: non-zero exit (1): RuntimeError: {marker}" for marker in MARKERS]
    assert set(map(error_cause, errors)) == {ErrorCause.EXITED}


def test_the_output_of_a_health_check_cannot_imitate_a_cause():
    messages = [f"starting: waits for its health check: {marker}" for marker in MARKERS]
    assert set(map(status_cause, messages)) == {StatusCause.OTHER}
