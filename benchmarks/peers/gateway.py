"""zraft-etcd in front of three nodes, under the same load generator as etcd."""

import sys
from contextlib import ExitStack

import trustme

from peers import eventually, free_ports
from peers.etcd import Etcd
from peers.zraft import log_syncs
from zraft.testing import Cluster


class Gateway(Etcd):
    """The gateway is the only entry in `processes`."""

    name = "gateway"
    scheme = "http"
    cluster_class = Cluster
    program: tuple[str, ...] = (sys.executable, "-m", "zraft.cli.etcd")

    def __init__(self) -> None:
        super().__init__()
        self._cleanup = ExitStack()

    def launch(self, *options: str) -> None:
        self.cluster = self._cleanup.enter_context(self.cluster_class(3, self.directory, chaos=False))
        self.cluster.start()
        self.leader = f"{self.scheme}://127.0.0.1:{free_ports(1)[0]}"
        nodes = ",".join(self.cluster.endpoints)
        self.spawn([*self.program, "-e", nodes, "--listen", self.leader, *options], "gateway")
        eventually("the gateway listens", lambda: "listening on" in (self.directory / "gateway.log").read_text())

    @property
    def endpoints(self) -> list[str]:
        return [self.leader]

    def log_syncs(self) -> float:
        return log_syncs(self.cluster)

    def pids(self) -> list[int]:
        return super().pids() + [node.pid for node in self.cluster.nodes.values() if node.pid is not None]

    def stop(self) -> None:
        self._cleanup.close()
        super().stop()


class TlsGateway(Gateway):
    """The nodes do not use authentication, so that the difference from `Gateway` is the cost of TLS alone."""

    name = "gateway-mtls"
    scheme = "https"

    def launch(self, *options: str) -> None:
        authority, ca, pair = trustme.CA(), self.directory / "ca.pem", self.directory / "pair.pem"
        authority.cert_pem.write_to_path(ca)
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pair)
        self.client_options.update(cacert=ca, cert=pair)
        files = [f"--cert-file={pair}", f"--key-file={pair}", f"--trusted-ca-file={ca}"]
        super().launch("--client-cert-auth", *files, *options)
