"""Runs zraft-web as a process, and sends HTTP requests to it."""

import json
import subprocess
import sys
import tempfile
from contextlib import closing
from http.client import HTTPConnection, HTTPMessage
from typing import NamedTuple


class Response(NamedTuple):
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def json(self):
        return json.loads(self.body)


class ConsoleApi:
    """The API of the console that printed `url`."""

    def __init__(self, url):
        self.url = url
        self.origin, _, self.token = url.partition("/?token=")

    def request(self, method, path, body=None, headers=None):
        """Send a request with the token. A header whose value is None is omitted."""
        headers = {"Authorization": f"Bearer {self.token}", **(headers or {})}
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        with closing(HTTPConnection(self.origin.removeprefix("http://"), timeout=60)) as connection:
            connection.request(method, path, data, {name: text for name, text in headers.items() if text is not None})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def get(self, path):
        return self._succeed("GET", path, None)

    def post(self, path, body=None):
        return self._succeed("POST", path, body)

    def _succeed(self, method, path, body):
        response = self.request(method, path, body)
        assert response.status == 200, response.body
        return response.json


class Console(ConsoleApi):
    """A zraft-web process on a free port. On exit, it must stop cleanly and must not have logged an exception."""

    def __init__(self, endpoints, *options, program=(sys.executable, "-m", "zraft.cli.web"), **popen):
        command = [*program, "--listen", "http://127.0.0.1:0", *(f"--endpoint={each}" for each in endpoints), *options]
        self._log = tempfile.TemporaryFile("w+")  # noqa: SIM115 (closed by `stop`)
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=self._log, text=True, **popen)
        super().__init__(self.process.stdout.readline().strip())
        assert self.token, self.stop()

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        log = self.stop()
        assert self.process.returncode == 0 and "Traceback" not in log, log

    def stop(self):
        """Stop the process and return its standard error."""
        self.process.terminate()
        try:
            self.process.communicate(timeout=30)
        finally:
            self.process.kill()
        with self._log:
            self._log.seek(0)
            return self._log.read()
