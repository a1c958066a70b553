"""zraft-etcd: a gateway that serves the etcd v3 API from a zraft cluster."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from urllib.parse import SplitResult, urlsplit

import click

from zraft.cli.shared.output import echo
from zraft.cli.shared.program import Command, ExitStatus, Failure, Parsed, version_option
from zraft.cli.shared.session import CLUSTER, SESSION_SETTINGS, CliSession, session_options
from zraft.config import load_config
from zraft.linux.open_files import raise_limit

PROGRAM = "zraft-etcd"


def _url(text: str) -> SplitResult:
    with suppress(ValueError):  # the port is not a number, or is out of range
        url = urlsplit(text)
        if url.scheme == "http" and url.hostname and url.port and not url.path.strip("/"):
            return url
    raise ValueError(f"expected http://HOST:PORT, got {text!r}")


def _member(text: str) -> tuple[str, str]:
    node, _, url = text.partition("=")
    if not node or not url:
        raise ValueError(f"expected NODE=http://HOST:PORT, got {text!r}")
    return node, _url(url).geturl()


@click.command(cls=Command, params=session_options(*CLUSTER), context_settings=SESSION_SETTINGS)
@click.option(
    "--listen",
    default="http://127.0.0.1:2379",
    type=Parsed("URL", _url),
    help="Address on which to serve etcd clients, over gRPC or HTTP.",
)
@click.option(
    "--members",
    multiple=True,
    type=Parsed("NODE=URL", _member),
    help="URL advertised for a node's gateway; may be repeated. Default: the host of the node's client address, "
    "with this gateway's port.",
)
@click.option(
    "--cors",
    multiple=True,
    metavar="ORIGIN",
    help="Allow browser requests from this origin, such as https://example.org, or '*' for any; may be repeated.",
)
@version_option(PROGRAM)
@click.pass_obj
def cli(session: CliSession, listen: SplitResult, members: Sequence[tuple[str, str]], cors: Sequence[str]) -> None:
    """Serve the etcd v3 API from a zraft cluster, for existing etcd clients.

    The gateway is stateless; run one next to each node. Stop it with SIGTERM or Ctrl-C.
    """
    endpoints = session.endpoints()
    node = load_config(session.config).node if session.config else ""
    try:
        from zraft import AsyncClient
        from zraft.etcd.gateway import Gateway, run
    except ModuleNotFoundError as error:
        if (error.name or "").startswith("zraft"):
            raise
        what_to_do = f"run: {sys.executable} -m pip install 'zraft[etcd]'"
        raise Failure(f"the Python package {error.name} is missing; {what_to_do}", ExitStatus.USAGE) from None

    def on_ready() -> None:
        echo(f"{PROGRAM}: listening on {listen.geturl()}, for the zraft nodes at {', '.join(endpoints)}", err=True)

    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    raise_limit()  # each connection needs a file descriptor
    client = AsyncClient(endpoints)
    host = "" if listen.hostname == "::" else listen.hostname or ""  # "" listens on IPv4 too, as nodes do
    gateway = Gateway(client, host, listen.port or 0, dict(members), cors, node)
    try:
        asyncio.run(run(gateway, client, on_ready))
    except OSError as error:
        is_unknown = isinstance(error, socket.gaierror)
        why = os.strerror(error.errno) if error.errno and not is_unknown else error.strerror or str(error)
        raise Failure(f"cannot listen on {listen.geturl()}: {why}", ExitStatus.USAGE) from None


main = partial(cli.main, prog_name=PROGRAM)

if __name__ == "__main__":
    main()
