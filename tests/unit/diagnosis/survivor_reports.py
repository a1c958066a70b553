"""The statuses of a cluster that has no leader."""

from zraft.raft import Address

CLUSTER = 5


def address(name):
    return Address(f"tcp://127.0.0.1:710{name[1]}", f"tcp://127.0.0.1:720{name[1]}")


def member(name, role="voter", outgoing=False):
    return {"id": name, **address(name)._asdict(), "role": role, "outgoing": outgoing}


def survivor(name, last_index, last_term, voters=("n1", "n2", "n3", "n4", "n5"), **fields):
    return {
        "node": name,
        "endpoint": address(name).client,
        "role": "follower",
        "term": 7,
        "leader": None,
        "commit_index": 0,
        "last_index": last_index,
        "last_term": last_term,
        "cluster_id": f"{CLUSTER:016x}",
        "members": [member(voter) for voter in voters],
        **fields,
    }


def damaged(name):
    repair = {"reason": "bad checksum", "waiting": "no leader has contacted it"}
    return {"node": name, "endpoint": address(name).client, "role": "damaged", "repair": repair}


def down(name, why="cannot be reached"):
    endpoint = address(name).client
    return {"node": None, "role": None, "last_index": None, "endpoint": endpoint, "error": f"status: {endpoint} {why}"}
