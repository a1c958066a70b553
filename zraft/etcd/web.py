"""etcd's API over HTTP/1.1, in JSON."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import aclosing
from http import HTTPStatus
from typing import Any

from aiohttp import web
from google.protobuf.message import Message

from zraft.etcd.api import HTTP_PATHS, VERSION, Api, Method
from zraft.etcd.concurrency import compute
from zraft.etcd.documents import dump, error_fields, read_all, stream_error_fields, write
from zraft.etcd.errors import HTTP_STATUS, Code, EtcdError

MAX_BODY_BYTES = 8 * 1024 * 1024
LONG_ANSWER_BYTES = 64 * 1024
"""A larger response takes milliseconds to encode as JSON, so it is encoded in a thread."""

PREFIXES = ("/v3/", "/v3beta/")

UNSUPPORTED = ("auth/", "cluster/", "election/", "lock/", "maintenance/")
"""Path prefixes of the unsupported etcd methods."""


class Web:
    """The HTTP server. `origins` lists the allowed CORS origins, or "*" for all."""

    def __init__(self, api: Api, origins: Collection[str]) -> None:
        self._api = api
        self._origins = origins

    def application(self) -> web.Application:
        """Return the aiohttp application."""
        application = web.Application(client_max_size=MAX_BODY_BYTES)
        application.router.add_route("*", "/{path:.*}", self.answer)
        return application

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Check a request's origin, dispatch it, and convert errors to responses."""
        origin = request.headers.get("Origin")
        allowed = {}
        if origin is not None:
            if origin not in self._origins and "*" not in self._origins:
                return _text(403, f"origin {origin} is not allowed; `--cors {origin}` allows it")
            allowed = {
                "Access-Control-Allow-Origin": origin,
                "Access-Control-Allow-Methods": "POST, GET, OPTIONS, PUT, DELETE",
                "Access-Control-Allow-Headers": "accept, content-type, authorization",
            }
        try:
            return await self._answer(request, allowed)
        except EtcdError as error:
            return _json(dump(error_fields(error)), HTTP_STATUS[error.code], allowed)

    async def _answer(self, request: web.Request, headers: dict[str, str]) -> web.StreamResponse:
        if request.method == "OPTIONS":
            return web.Response(headers=headers)
        if request.path in ("/version", "/health"):
            if request.method not in ("GET", "HEAD"):
                return _text(405, "Method Not Allowed")
            if request.path == "/version":
                return _json(dump({"etcdserver": VERSION, "etcdcluster": VERSION}), 200, headers)
            return await self._health(headers)
        rest = next((request.path.removeprefix(each) for each in PREFIXES if request.path.startswith(each)), None)
        if rest is None:
            return _text(404, "404 page not found")
        if rest not in HTTP_PATHS:
            if rest.startswith(UNSUPPORTED):
                raise EtcdError(Code.UNIMPLEMENTED, f"zraft-etcd does not support {rest}")
            raise EtcdError(Code.NOT_FOUND, "Not Found")
        if request.method != "POST":
            raise EtcdError(Code.UNIMPLEMENTED, "Method Not Allowed")
        method = self._api.methods[HTTP_PATHS[rest]]
        try:
            text = (await request.read()).decode("utf-8", "replace")
        except web.HTTPRequestEntityTooLarge:
            raise EtcdError(
                Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({MAX_BODY_BYTES} bytes)"
            ) from None
        if not method.is_stream:
            message = next(read_all(text, method.request))
            return _json(await _document(await method.answer(message)), 200, headers)
        return await _stream(request, method, list(read_all(text, method.request)), headers)

    async def _health(self, headers: dict[str, str]) -> web.Response:
        reason = await self._api.health_error()
        fields = {"health": "false" if reason else "true", "reason": reason}
        return web.Response(
            body=dump(fields),
            status=503 if reason else 200,
            headers=headers,
            content_type="text/plain",
            charset="utf-8",
        )


async def _stream(
    request: web.Request, method: Method, messages: Iterable[Any], headers: dict[str, str]
) -> web.StreamResponse:
    """Stream one response per HTTP chunk, because clients parse each chunk as a JSON document.

    The HTTP status is deferred until the first response.
    """
    is_watch = method.request.DESCRIPTOR.name == "WatchRequest"
    response = web.StreamResponse(headers={"Content-Type": "application/json", **headers})
    async with aclosing(method.answer(_each(messages, keep_open=is_watch), False)) as answers:
        try:
            async for answer in answers:
                if not response.prepared:
                    await response.prepare(request)
                await response.write(b'{"result":%b}\n' % await _document(answer))
        except EtcdError as error:
            status = HTTPStatus(HTTP_STATUS[error.code])
            if not response.prepared:
                response.set_status(status)
                await response.prepare(request)
            await response.write(dump(stream_error_fields(error, status.phrase)) + b"\n")
    await response.write_eof()
    return response


async def _each(messages: Iterable[Any], keep_open: bool) -> AsyncIterator[Any]:
    """Yield a stream's requests. With `keep_open`, keep the stream open until the client disconnects."""
    for message in messages:
        yield message
    if keep_open:
        await asyncio.Event().wait()


async def _document(answer: Message) -> bytes:
    return await compute(answer.ByteSize() > LONG_ANSWER_BYTES, lambda: dump(write(answer)))


def _json(document: bytes, status: int, headers: dict[str, str]) -> web.Response:
    return web.Response(body=document, status=status, headers=headers, content_type="application/json")


def _text(status: int, text: str) -> web.Response:
    return web.Response(text=text + "\n", status=status)
