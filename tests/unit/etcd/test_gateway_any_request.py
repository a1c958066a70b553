"""Every randomly generated request gets a response or an error with a reason."""

import asyncio
import random

import pytest

from tests.unit.etcd.memory_client import MemoryClient, api_of
from zraft.etcd.errors import EtcdError

NUMBERS = (0, 0, 0, 1, 2, 3, 5, -1, 2**63 - 1, -(2**63), 2**32)
TEXTS = (b"", b"\0", b"a", b"a", b"b", b"c", b"\xff" * 3, b"k" * 5000)


def fill(message, rng, depth=0):
    for field in message.DESCRIPTOR.fields:
        if rng.random() < 0.5 or (depth > 3 and field.type == field.TYPE_MESSAGE):
            continue
        for _ in range(rng.randrange(3) if field.is_repeated else 1):
            if field.type == field.TYPE_MESSAGE:
                part = getattr(message, field.name)
                fill(part.add() if field.is_repeated else part, rng, depth + 1)
                if not field.is_repeated:
                    part.SetInParent()
                continue
            if field.type == field.TYPE_BYTES:
                value = rng.choice(TEXTS)
            elif field.type == field.TYPE_STRING:
                value = rng.choice(TEXTS).decode("latin-1")
            elif field.type == field.TYPE_ENUM:
                value = rng.choice([*(each.number for each in field.enum_type.values), 77])
            elif field.type == field.TYPE_BOOL:
                value = True
            else:
                value = abs(rng.choice(NUMBERS)) if field.type == field.TYPE_UINT64 else rng.choice(NUMBERS)
            if field.is_repeated:
                getattr(message, field.name).append(value)
            else:
                setattr(message, field.name, value)


@pytest.mark.thorough
def test_any_request_is_answered_or_refused():
    rng = random.Random(1)

    async def ask():
        outcomes = {}
        for name, method in api_of(MemoryClient()).methods.items():
            for _ in range(0 if method.is_stream or method.waits else 300):
                request = method.request()
                fill(request, rng)
                try:
                    answer = await method.handler(request)
                    assert type(answer) is method.response
                    outcomes.setdefault(name, set()).add("answered")
                except EtcdError as error:
                    assert error.message
                    outcomes.setdefault(name, set()).add(error.message)
        return outcomes

    outcomes = asyncio.run(ask())
    never_answered = {name.rpartition("/")[2] for name, found in outcomes.items() if "answered" not in found}
    assert never_answered <= {"Authenticate", "MoveLeader", "Proclaim", "Leader"}, outcomes  # these need valid ids
