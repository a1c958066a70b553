"""Makes linearizable histories: each operation takes effect at a random moment."""

import random

from zraft.checker.history import RecordedOperation


def make_history(
    seed, clients=5, operations=100, keys=1, values=5, unknown=0.1, kinds=("get", "set", "delete", "cas", "append")
):
    """Generate a history of sequential clients. A client whose response is lost is replaced by a new one.

    `values` is the number of distinct values to write. With 0, every value is unique.
    """
    draw = random.Random(seed)
    free_at = dict.fromkeys(range(clients), 0.0)
    planned = []
    for number in range(operations):
        client = min(free_at, key=lambda client: free_at[client])
        call = free_at.pop(client) + draw.expovariate(3)
        took = draw.expovariate(1)
        lost = draw.random() < unknown
        # An operation of unknown outcome may take effect long after its call, or never.
        moments = [draw.random() * took, draw.expovariate(0.05), float("inf")] if lost else [took / 2]
        effect = call + draw.choice(moments)
        new = f"v{number if values == 0 else draw.randrange(values)}"
        kind = draw.choice(kinds)
        old = draw.choice([None, f"v{draw.randrange(values or number + 1)}"])
        args = {"set": (new,), "cas": (old, new), "append": (new,), "increment": (1,)}.get(kind, ())
        planned.append((effect, client, kind, f"k{draw.randrange(keys)}", args, call, call + took, lost))
        free_at[max([client, *free_at]) + 1 if lost else client] = call + took
    state = {}
    history = []
    for effect, client, kind, key, args, call, ret, lost in sorted(planned):
        result = None
        if effect != float("inf"):
            result, state[key] = execute(kind, args, state.get(key))
        history.append(
            RecordedOperation(client, kind, key, args, None if lost else result, call, None if lost else ret,
                      "unknown" if lost else "ok")
        )  # fmt: skip
    return sorted(history, key=lambda operation: operation.call)


def execute(kind, args, value):
    """Return (result, new value) of an operation on a key with this value."""
    if kind == "get":
        return value, value
    if kind == "set":
        return None, args[0]
    if kind == "delete":
        return value is not None, None
    if kind == "cas":
        return value == args[0], args[1] if value == args[0] else value
    if kind == "increment":
        total = str(int(value or 0) + args[0])
        return total, total
    whole = f"{value or ''}{args[0]}"
    return whole, whole
