"""A FastAPI application with a lock for each order, and a semaphore for its exports.

uvicorn fastapi_app:app
"""

import logging
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse

import zraft
from zraft.recipes import AsyncLock, AsyncSemaphore


@asynccontextmanager
async def lifespan(app):
    async with zraft.AsyncClient() as client:
        yield {"client": client}


logging.basicConfig()
app = FastAPI(lifespan=lifespan)


@app.exception_handler(zraft.ZraftError)
async def unavailable(request, error):
    logging.warning("%s", error)
    return JSONResponse({"error": "try again later"}, 503)


async def order_lock(request: Request, order: int):
    async with AsyncLock(request.state.client, f"locks/orders/{order}", timeout=5) as lock:
        yield lock


async def export_permit(request: Request):
    async with AsyncSemaphore(request.state.client, "locks/exports", 3, timeout=5):
        yield


@app.post("/orders/{order}/pay")
async def pay(request: Request, order: int, lock: Annotated[AsyncLock, Depends(order_lock)]):
    await request.state.client.set(f"orders/{order}", "paid", fence=lock)
    return {"state": "paid"}


@app.get("/export", dependencies=[Depends(export_permit)])
def export():
    return {"rows": []}  # at most three at a time, across all servers
