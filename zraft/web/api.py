"""What all API handlers share: the client, request bodies and error responses."""

from __future__ import annotations

import json
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler

from zraft.errors import OutcomeUnknown, PermissionDenied, Unavailable, ZraftError
from zraft.web.client import ConsoleClient

CLIENT = web.AppKey("client", ConsoleClient)

_CLIENT_ERRORS = (
    (PermissionDenied, 403, "permission_denied"),
    (Unavailable, 503, "unavailable"),
    (OutcomeUnknown, 504, "outcome_unknown"),
    (ZraftError, 400, "invalid"),
)
_HTTP_CODES = {404: "not_found", 413: "too_large"}


class ApiError(Exception):
    """An error response. The page acts on `code` and shows `message`. `details` become additional JSON fields."""

    def __init__(self, status: int, code: str, message: str, **details: object) -> None:
        super().__init__(message)
        self.status, self.code, self.details = status, code, details

    def response(self) -> web.Response:
        headers = {"WWW-Authenticate": "Bearer"} if self.status == 401 else {}
        body = {"error": str(self), "code": self.code, **self.details}
        return web.json_response(body, status=self.status, headers=headers)


async def json_body(request: web.Request) -> dict[str, Any]:
    """Return the request's body, which must be a JSON object."""
    try:
        body = json.loads(await request.read())
    except (ValueError, RecursionError):
        body = None
    if not isinstance(body, dict):
        raise ApiError(400, "invalid", "the request body must be a JSON object")
    return body


@web.middleware
async def json_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Convert every expected failure to a JSON response."""
    try:
        return await handler(request)
    except ApiError as error:
        return error.response()
    except ZraftError as error:
        status, code = next((status, code) for kind, status, code in _CLIENT_ERRORS if isinstance(error, kind))
        return ApiError(status, code, str(error)).response()
    except web.HTTPClientError as error:
        return ApiError(error.status, _HTTP_CODES.get(error.status, "invalid"), error.text or error.reason).response()
