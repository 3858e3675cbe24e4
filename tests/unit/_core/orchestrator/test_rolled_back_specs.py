"""A controller cannot apply a spec again right after its rollback."""

import pytest

from pyswarm import FailedPrecondition, service_spec
from pyswarm._core.orchestrator.rollbacks import check_not_rolled_back, rollback_record
from pyswarm._core.store import Store
from pyswarm.model import Service, UpdateState, replace
from pyswarm.model.objects import UpdateStatus

GOOD, BAD, WORSE = (service_spec("web", image=image) for image in ("good", "bad", "worse"))
SCALED = service_spec("web", image="good", replicas=2)


def at(now):
    return Store().begin(1, now)


def after_rollbacks(*specs):
    service = Service("web", GOOD)
    for spec in specs:
        record = rollback_record(at(0), replace(service, spec=spec, previous_spec=GOOD), "failed")
        service = replace(service, rolled_back=record)
    return service


@pytest.mark.parametrize(
    ("specs", "pause"),
    [([BAD], 10), ([BAD, BAD], 20), ([WORSE, BAD], 10), ([BAD, SCALED, BAD], 20)],
)
def test_the_pause_doubles_with_each_rollback_of_the_same_spec(specs, pause):
    with pytest.raises(FailedPrecondition):
        check_not_rolled_back(at(pause - 1), after_rollbacks(*specs), BAD)
    check_not_rolled_back(at(pause), after_rollbacks(*specs), BAD)


def test_only_the_spec_that_was_rolled_back_must_not_interrupt_an_update():
    service = replace(after_rollbacks(BAD), update_status=UpdateStatus(UpdateState.UPDATING))
    with pytest.raises(FailedPrecondition):
        check_not_rolled_back(at(99), service, BAD)
    check_not_rolled_back(at(99), service, WORSE)
    check_not_rolled_back(at(99), replace(service, spec=BAD), BAD)
    check_not_rolled_back(at(99), replace(service, rolled_back=None), BAD)
