"""A client for a node's JSON lines port."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import Any

from zraft.errors import OutcomeUnknown, Unavailable

TIMEOUT_SECONDS = 2.0


class JsonLines:
    """Sends one request at a time. An error closes the connection, and the next call reconnects.

    Calls raise Unavailable if the request was definitely not applied, and OutcomeUnknown if it may have been.
    """

    def __init__(self, host: str, port: int) -> None:
        self._address = (host, port)
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def get(self, key: str) -> bytes | None:
        value = (await self._request({"op": "get", "key": key}))["value"]
        return None if value is None else str(value).encode()

    async def set(self, key: str, value: str) -> int:
        return int((await self._request({"op": "set", "key": key, "value": value}))["revision"])

    def close(self) -> None:
        if self._streams is not None:
            _, writer = self._streams
            writer.close()
            self._streams = None

    async def _request(self, fields: dict[str, str]) -> dict[str, Any]:
        host, port = self._address
        try:
            if self._streams is None:
                self._streams = await asyncio.wait_for(asyncio.open_connection(host, port), TIMEOUT_SECONDS)
        except (OSError, asyncio.TimeoutError) as error:
            raise Unavailable(f"{host}:{port}: {error}") from error
        reader, writer = self._streams
        try:
            writer.write(json.dumps(fields).encode() + b"\n")
            line = await asyncio.wait_for(reader.readline(), TIMEOUT_SECONDS)
            if not line.endswith(b"\n"):
                raise ConnectionError("the connection was closed")
        except BaseException as error:
            self.close()
            if isinstance(error, ConnectionError):
                with suppress(OSError):
                    await writer.wait_closed()  # retrieves the error, which asyncio may otherwise log
            if isinstance(error, OSError | asyncio.TimeoutError):
                raise OutcomeUnknown(f"{host}:{port}: {error}") from error
            raise
        response: dict[str, Any] = json.loads(line)
        if response["ok"]:
            return response
        text = str(response.get("error"))
        raise OutcomeUnknown(text) if response.get("outcome") == "unknown" else Unavailable(text)
