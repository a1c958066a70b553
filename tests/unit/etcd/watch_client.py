"""A client of streaming methods that bypasses the transport."""

import asyncio

from zraft.etcd.api import HTTP_PATHS


class Stream:
    """The client's end of a stream, by default of watches. It applies backpressure between calls of `next`."""

    def __init__(self, api, needs_leader=False, path="watch"):
        self.requests = asyncio.Queue()
        self._method = api.methods[HTTP_PATHS[path]]
        self.responses = self._method.handler(self._requests(), needs_leader)
        api.exits.push_async_callback(self.responses.aclose)  # as a transport does

    async def _requests(self):
        while (request := await self.requests.get()) is not None:
            yield request

    def send(self, **request):
        self.requests.put_nowait(self._method.request(**request))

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
