"""A minimal HTTP client for gateway tests."""

import http.client
import json
import ssl
from contextlib import closing, contextmanager, suppress


def http_request(gateway, path, body=None, **headers):
    connection = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=10)
    connection.request("GET" if body is None else "POST", path, body, {"Origin": headers["origin"]} if headers else {})
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    is_json = response.getheader("Content-Type") == "application/json"
    return response, json.loads(text) if is_json else text


@contextmanager
def connect(gateway, context):
    with closing(http.client.HTTPSConnection("127.0.0.1", gateway.port, timeout=30, context=context)) as connection:
        yield connection


def post(connection, path="cluster/member/list", **fields):
    connection.request("POST", f"/v3/{path}", json.dumps(fields))
    return json.load(connection.getresponse())


def accepts(gateway, context):
    with suppress(ssl.SSLError), connect(gateway, context) as connection:
        return "members" in post(connection)
    return False
