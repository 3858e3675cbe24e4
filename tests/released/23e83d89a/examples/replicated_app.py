"""A FastAPI application whose replicas share settings, and run one singleton between them."""

import asyncio
import os
from contextlib import asynccontextmanager
from dataclasses import dataclass

from fastapi import FastAPI, Response
from prometheus_client import generate_latest

from pyswarm import CallableExecutor, Cluster


@dataclass
class Setting:
    value: str


async def report(lease):  # runs on one replica at a time
    print("reporting with token", lease.token, flush=True)
    await asyncio.Event().wait()


@asynccontextmanager
async def lifespan(app):
    form = Cluster.form(
        "state",
        peers=os.environ["PEERS"].split(","),
        managers=3,
        secret=os.environ["SECRET"],
        backup=os.getenv("BACKUP"),  # s3://company/app, or a directory that all replicas share
        bootstrap_expect=None if os.getenv("FIRST_DEPLOYMENT") else 0,
        listen_addr=os.getenv("ADDR"),
        executor=CallableExecutor({}),
        own_process=True,
        shared=True,
    )
    async with form as cluster, cluster.singleton("report", report):
        app.state.cluster, app.state.settings = cluster, cluster.objects(Setting)
        async with app.state.settings.cache() as app.state.cache:
            yield


app = FastAPI(lifespan=lifespan)


@app.get("/ready")
async def ready(response: Response) -> list[str]:
    health = await app.state.cluster.health()
    response.status_code = 200 if health.is_ready else 503
    return [problem.code for problem in health.problems]


@app.get("/metrics")
def metrics() -> Response:
    return Response(generate_latest(app.state.cluster.collector()), media_type="text/plain")


@app.put("/settings/{name}")
async def change(name: str, setting: Setting) -> None:
    await app.state.settings.apply(name, setting)


@app.get("/settings")
async def settings() -> dict[str, Setting]:
    return dict(app.state.cache.items())  # from memory, even without a quorum
