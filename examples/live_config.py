"""A web server whose configuration changes while it runs.

python live_config.py 8000
zraft-cli set config/greeting "Good morning"
"""

import sys
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

import zraft
from zraft.recipes import Mirror


class Server(ThreadingTCPServer):
    """Unlike http.server's, this server does not look up its own host name, which can take half a minute on macOS."""

    allow_reuse_address = True
    daemon_threads = True


def main() -> None:
    with zraft.Client() as client, Mirror(client, "config/") as config:

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:  # noqa: N802 (http.server requires this name)
                self.send_response(200)
                self.end_headers()
                self.wfile.write(config.get("config/greeting", b"Hello") + b"\n")  # from memory: no request to zraft

        Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()


if __name__ == "__main__":
    main()
