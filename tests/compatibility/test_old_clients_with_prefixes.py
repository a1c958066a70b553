"""A 0.2.0 client works with restricted credentials."""

from pathlib import Path

from tests.compatibility.released import CURRENT_CODE, Cluster, run_python
from zraft.auth import directory
from zraft.protocol.kinds import Role

PROGRAM = """
import sys, zraft.recipes
with zraft.Client(sys.argv[1], 15, sys.argv[2]) as client:
    for call in (lambda: client.set("z", "v"), lambda: client.get("z")):
        try:
            call()
        except zraft.InvalidRequest as error:
            print("denied" if "permission denied" in str(error) else error)
    watch = client.watch("app/k")
    with zraft.recipes.Lock(client, "app/lock"):
        client.set("app/k", "v", ttl=60)
        print(watch.next(15).value.decode())
"""


def test_a_0_2_0_client_is_confined_to_its_prefix(releases: dict[str, Path], tmp_path: Path) -> None:
    keys = tmp_path / "keys"
    directory.create(keys)
    restricted = directory.add(keys, "app", Role.WRITE, [b"app/"])
    with Cluster(CURRENT_CODE, 1, tmp_path, keys=str(keys)) as cluster:
        cluster.key = keys / "admin.key"
        cluster.start()
        done = run_python(releases["0.2.0"], "-c", PROGRAM, cluster.endpoints[0], str(restricted))
    assert done.stdout.split() == ["denied", "denied", "v"], done
