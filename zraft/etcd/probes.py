"""The HTTP endpoints for monitoring: version, health checks and Prometheus metrics."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial

from aiohttp import web
from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from zraft.etcd.api import VERSION, Api
from zraft.etcd.documents import dump
from zraft.etcd.errors import Code
from zraft.etcd.load import Load

LEADER_CHECK_S = 1.0
"""A scrape must not time out when the cluster is down, since that is when its metrics matter most."""

_READY_CHECKS = {"serializable_read": True, "linearizable_read": False}
"""etcd's names for its readiness checks, and whether each is serializable."""

# The label values of etcd, which has them from Go.
_CODE_NAMES = {int(code): code.name.title().replace("_", "") for code in Code} | {0: "OK", 1: "Canceled"}


class Probes(Collector):
    """`routes` holds the handlers by URL path."""

    def __init__(self, load: Load) -> None:
        self._load = load
        self._has_leader = False
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)
        self.routes = {
            "/version": self._version,
            "/health": self._health,
            "/livez": self._live,
            "/readyz": self._ready,
            "/metrics": self._metrics,
        }

    def application(self, api: Api) -> web.Application:
        """Return an aiohttp application that serves nothing else."""
        application = web.Application()
        application.add_routes(web.get(path, partial(handler, api)) for path, handler in self.routes.items())
        return application

    async def _version(self, api: Api, request: web.Request) -> web.Response:
        return web.Response(body=dump({"etcdserver": VERSION, "etcdcluster": VERSION}), content_type="application/json")

    async def _health(self, api: Api, request: web.Request) -> web.Response:
        reason = await api.health_error(serializable=request.query.get("serializable") == "true")
        fields = {"health": "false" if reason else "true", "reason": reason}
        return web.Response(text=dump(fields).decode(), status=503 if reason else 200)

    async def _live(self, api: Api, request: web.Request) -> web.Response:
        """Succeed whatever the state of the nodes, which a restart of the gateway would not change."""
        return web.Response(text="ok\n")

    async def _ready(self, api: Api, request: web.Request) -> web.Response:
        report = ""
        for name, serializable in _READY_CHECKS.items():
            if name in request.query.getall("exclude", ()):
                continue
            if reason := await api.health_error(serializable=serializable):
                return web.Response(text=f"{report}[-]{name} failed: {reason}\n", status=503)
            report += f"[+]{name} ok\n"
        return web.Response(text=f"{report}ok\n" if "verbose" in request.query else "ok\n")

    async def _metrics(self, api: Api, request: web.Request) -> web.Response:
        try:
            self._has_leader = not await asyncio.wait_for(api.health_error(), LEADER_CHECK_S)
        except asyncio.TimeoutError:
            self._has_leader = False
        headers = {"Content-Type": "text/plain; version=0.0.4; charset=utf-8"}
        return web.Response(body=generate_latest(self._registry), headers=headers)

    def collect(self) -> Iterator[Metric]:
        load = self._load
        for name, text, value in (
            ("etcd_server_has_leader", "Whether the cluster serves linearizable reads.", self._has_leader),
            ("zraft_etcd_connections", "Open client connections.", len(load.connections.open)),
            ("zraft_etcd_streams", "Open calls, including watches.", load.streams),
            ("zraft_etcd_pending_requests", "Unary requests that wait for the cluster.", load.requests),
            ("zraft_etcd_request_buffer_bytes", "Size of the requests in progress.", load.received_bytes),
            ("zraft_etcd_response_buffer_bytes", "Size of the responses not yet sent.", load.unsent_bytes),
        ):
            yield GaugeMetricFamily(name, text, value)
        labels = ("grpc_service", "grpc_method", "grpc_code")
        handled = CounterMetricFamily("grpc_server_handled", "Completed gRPC and JSON calls.", labels=labels)
        for (path, code), count in sorted(load.handled.items()):
            _, service, method = (path or "/unknown/unknown").split("/")
            handled.add_metric((service, method, _CODE_NAMES[code]), count)
        yield handled
