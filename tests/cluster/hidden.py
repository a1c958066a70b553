"""A cluster as seen from the far end of a tunnel or a load balancer."""

from zraft.local.cluster import Cluster


class Hidden(Cluster):
    """The initial nodes listen on other client addresses than they advertise. `endpoint` is where a node listens."""

    def make_node(self, config):
        if config.get("join"):
            return super().make_node(config)
        bind = {"client": self._address(), "peer": config["cluster"][config["node"]]["peer"]}
        node = super().make_node({**config, "bind": bind})
        node.endpoint = bind["client"]
        return node

    def start_hidden(self):
        for node in self.nodes.values():
            node.start()
        return {name: node.endpoint for name, node in self.nodes.items()}
