"""A Starlette application that embeds a node, and books seats in a replicated object.

It needs the node's configuration as node.yaml, and the class `Seats` of ../own_cluster.py in a module `seats`.
For the commands that start it, see 'Run under a web server' in docs/guides/embedding.md.
"""

from contextlib import asynccontextmanager

from seats import Seats
from starlette.applications import Starlette
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

import zraft
from zraft.recipes import AsyncReplicated, Diverged, ReplicaFailed


@asynccontextmanager
async def lifespan(app):
    node = zraft.start_node("node.yaml", shared=True)
    async with zraft.AsyncClient(node.endpoints) as client:
        seats = AsyncReplicated(client, "seats", Seats)
        yield {"node": node, "seats": seats}
        await seats.close()


async def book(request):
    seats = await request.state.seats.start()  # returns at once if it is already open
    return JSONResponse({"booked": await seats.call.book(**request.path_params)})


async def health(request):
    try:
        error = request.state.seats.error
    except zraft.InvalidRequest:  # it is not open yet
        error = None
    has_failed = isinstance(error, ReplicaFailed) and not isinstance(error, Diverged)
    return Response(status_code=200 if request.state.node.is_running and not has_failed else 500)


async def unavailable(request, error):
    return JSONResponse({"error": str(error)}, 503)


app = Starlette(
    routes=[Route("/seats/{seat}/{name}", book, methods=["POST"]), Route("/health", health)],
    exception_handlers=dict.fromkeys([zraft.Unavailable, zraft.OutcomeUnknown, zraft.Closed], unavailable),
    lifespan=lifespan,
)
