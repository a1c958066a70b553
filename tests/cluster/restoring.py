"""Replaces a cluster with one that is restored from a backup."""

import shutil


def wipe_and_restore(cluster, file):
    """Kill all nodes, and make a new cluster from the backup. Return the output of the restores."""
    for node in cluster.nodes.values():
        node.kill()
        shutil.rmtree(node.config["data_dir"])
    printed = [
        cluster.run("zraft-cli", "-c", str(node.config_path), "restore", str(file)).stdout
        for node in cluster.nodes.values()
    ]
    for node in cluster.nodes.values():
        node.start()
    cluster.leader()
    return printed
