"""A minimal HTTP client for gateway tests."""

import http.client
import json


def http_request(gateway, path, body=None, **headers):
    connection = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=10)
    connection.request("GET" if body is None else "POST", path, body, {"Origin": headers["origin"]} if headers else {})
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    is_json = response.getheader("Content-Type") == "application/json"
    return response, json.loads(text) if is_json else text
