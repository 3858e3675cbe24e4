"""A swarm in virtual time can start at a chosen date."""

from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import pytest

from pyswarm import InvalidArgument
from pyswarm.testing import LocalSwarm
from support.swarms import finisher

pytestmark = pytest.mark.computes


@pytest.mark.parametrize("year", [1980, 2200])
async def test_schedules_follow_the_starting_date(year):
    start = datetime(year, 3, 1, 1, 59, tzinfo=ZoneInfo("Asia/Tokyo"))
    async with LocalSwarm(1, 1, images={"work": finisher}, virtual_time=start) as swarm:
        cluster = await swarm.leader()
        assert 0 <= cluster.now() - start.timestamp() < 5
        job = await cluster.services.create(
            image="work", schedule="0 2 1 3 *", timezone="Asia/Tokyo"
        )
        await swarm.advance("70s")
        assert len(await job.tasks()) == 1 and (await cluster.health()).is_healthy


@pytest.mark.parametrize(
    ("start", "message"),
    [
        (datetime(2027, 1, 1), "time zone"),
        (date(2027, 1, 1), "time of day"),
        (datetime(1969, 1, 1, tzinfo=UTC), "1980 to 2200"),
    ],
)
def test_an_unusable_date_is_refused(start, message):
    with pytest.raises(InvalidArgument, match=message):
        LocalSwarm(virtual_time=start)
