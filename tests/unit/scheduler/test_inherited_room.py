"""A task that waits for a device or port reserves only what their holders will not free."""

import pytest

from support.scheduler_harness import SchedulerHarness


def gpu_jobs(gpus, *jobs):
    """Submit jobs, each as its CPUs and GPUs, to a node of 16 CPUs."""
    swarm = SchedulerHarness(a={"cpus": 16, "memory": "16g", "generic": {"gpu": gpus}})
    for number, (cpus, amount) in enumerate(jobs):
        swarm.job(f"j{number}", cpus, reserve_memory=f"{cpus}g", generic={"gpu": amount})
    return swarm


@pytest.mark.parametrize(
    ("gpus", "running", "waiting", "usable"),
    [
        pytest.param(1, [(8, 1)], [(8, 1)], 8, id="equal"),
        pytest.param(1, [(4, 1)], [(6, 1)], 10, id="larger"),
        pytest.param(1, [(6, 1)], [(4, 1)], 10, id="smaller"),
        pytest.param(2, [(2, 1), (6, 1)], [(6, 1)], 4, id="the small holder may end first"),
        pytest.param(2, [(2, 1), (6, 1)], [(9, 2)], 7, id="both holders must end"),
        pytest.param(2, [(4, 1), (4, 1)], [(4, 1), (5, 1)], 7, id="two heirs"),
        pytest.param(2, [(6, 2)], [(4, 1), (5, 1)], 7, id="two heirs of one holder"),
        pytest.param(4, [(2, 1), (6, 3)], [(8, 3)], 6, id="unequal holders"),
        pytest.param(1, [(4, 0.5), (4, 0.5)], [(4, 0.5)], 8, id="shares"),
        pytest.param(2, [(4, 0.75), (4, 0.75)], [(4, 0.5)], 8, id="scattered shares"),
        pytest.param(2, [(10, 1)], [(10, 1)], 0, id="it waits for CPUs"),
    ],
)
def test_later_work_gets_the_room_that_delays_no_waiting_job(gpus, running, waiting, usable):
    swarm = gpu_jobs(gpus, *running, *waiting)
    swarm.add("web", 1, 16, reserve_memory="1g")
    assert swarm.where("web").replace("(a)", "").count("a") == usable
    for number in range(len(running)):
        swarm.end(f"j{number}.1")
    assert all(swarm.where(f"j{len(running) + number}") == "a" for number in range(len(waiting)))


def test_a_service_that_stays_is_no_donor():
    swarm = gpu_jobs(2)
    swarm.add("display", 0, generic={"gpu": 1})
    swarm.job("train", 8, 2, generic={"gpu": 1})
    swarm.add("web", 8)
    assert (swarm.where("train"), swarm.where("web")) == ("a(a)", "a")


def test_the_holder_of_a_host_port_is_a_donor():
    swarm = SchedulerHarness(a=4)
    swarm.job("batch", 2, 2, ports=["80:80@host"])
    swarm.add("web", 1, 3)
    assert (swarm.where("batch"), swarm.where("web")) == ("a(a)", "aa-")


def test_a_job_that_waits_for_a_port_and_a_gpu_inherits_the_larger_amount():
    swarm = gpu_jobs(1, (8, 1))
    swarm.job("listener", 0, ports=["80:80@host"])
    swarm.job("both", 8, ports=["80:80@host"], generic={"gpu": 1})
    swarm.add("web", 8)
    assert (swarm.where("both"), swarm.where("web")) == ("(a)", "a")
