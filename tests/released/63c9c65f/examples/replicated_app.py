import asyncio
import os
from contextlib import asynccontextmanager
from dataclasses import dataclass

from fastapi import FastAPI

from pyswarm import Cluster


@dataclass
class Setting:
    value: str


async def report(lease):  # runs on one replica at a time
    print("reporting with token", lease.token, flush=True)
    await asyncio.Event().wait()


@asynccontextmanager
async def lifespan(app):
    peers, key, addr = os.environ["PEERS"].split(","), os.environ["SECRET"], os.getenv("ADDR")
    form = Cluster.form("state", peers=peers, managers=3, secret=key, listen_addr=addr, shared=True)
    async with form as cluster, cluster.singleton("report", report):
        app.state.settings = cluster.objects(Setting)
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/settings/{name}")
async def change(name: str, setting: Setting) -> None:
    await app.state.settings.apply(name, setting)


@app.get("/settings")
async def settings() -> dict[str, Setting]:
    return {one.name: one.spec for one in await app.state.settings.list()}
