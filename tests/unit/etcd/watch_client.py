"""A client of the Watch service that bypasses the transport."""

import asyncio

from zraft.etcd.rpc_pb2 import WatchRequest


class Stream:
    """The client's end of a watch stream. It applies backpressure between calls of `next`."""

    def __init__(self, api, needs_leader=False):
        self.requests = asyncio.Queue()
        self.responses = api.methods["/etcdserverpb.Watch/Watch"].answer(self._requests(), needs_leader)

    async def _requests(self):
        while (request := await self.requests.get()) is not None:
            yield request

    def send(self, **request):
        self.requests.put_nowait(WatchRequest(**request))

    async def next(self):
        return await anext(self.responses)

    async def revisions_until(self, last):
        revisions = []
        while last not in revisions:
            revisions += [event.kv.mod_revision for event in (await self.next()).events]
        return revisions


async def watching(api, key=b"a", needs_leader=False, **options):
    stream = Stream(api, needs_leader)
    stream.send(create_request={"key": key, **options})
    assert (await stream.next()).created
    return stream
