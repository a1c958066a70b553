"""A web server whose configuration changes while it runs.

python live_config.py 8000
zraft-cli set config/greeting "Good morning"
"""

import argparse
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
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("port", type=int, help="the port to listen on, such as 8000")
    port = parser.parse_args().port
    with zraft.Client() as client, Mirror(client, "config/", stale=True) as config:

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:  # noqa: N802 (http.server requires this name)
                try:
                    greeting = config.get("config/greeting", b"Hello")  # from memory: no request to zraft
                except zraft.Unavailable:  # the server has started in an outage, and the mirror is still loading
                    self.send_error(503, "The configuration is not loaded yet")
                    return
                self.send_response(200)
                self.end_headers()
                self.wfile.write(greeting + b"\n")

        try:
            server = Server(("127.0.0.1", port), Handler)
        except (OSError, OverflowError) as error:
            sys.exit(f"error: cannot listen on port {port}: {error}")
        print(f"serving http://127.0.0.1:{port}/", flush=True)
        with server:
            server.serve_forever()


if __name__ == "__main__":
    try:
        main()
    except zraft.ZraftError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        pass
