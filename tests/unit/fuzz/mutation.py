"""Seeded mutation of valid input, either of its bytes or of its decoded structure."""

import json
from contextlib import suppress

import msgpack

NUMBERS = (0, 1, 2, 3, -1, 255, 65_535, 2**31, 2**32 - 1, 2**62, 2**63 - 1, 2**63, 2**64 - 1, -(2**63))
VALUES = (*NUMBERS, None, True, False, 1.0, float("nan"), float("inf"), "", "x", "\0", "é\n", "9" * 5000, [], [[]], {})
TOKENS = (*(bytes([byte]) for byte in b"\0\xff\n\t \"'[]{}:,#&*!%$~-"), b"[" * 1500, b"9" * 5000, b"\\ud800", b"\\0")


def mutate_bytes(rng, data, tokens=TOKENS):
    data = bytearray(data)
    for _ in range(rng.choice((1, 1, 2, 4))):
        at, length = rng.randint(0, len(data)), rng.choice((1, 2, 4, 8))
        match rng.randrange(6):
            case 0:
                data[at : at + 1] = rng.randbytes(1)
            case 1:
                del data[at : rng.choice((at + length, at + length, None))]
            case 2:
                data[at:at] = data[rng.randint(0, at) : at]
            case 3:
                data[at : at + length] = (rng.choice(NUMBERS) % 256**length).to_bytes(length, "little")
            case 4:
                data[at:at] = rng.choice(tokens)
            case 5:
                at = data.find(b" ", at) + 1  # the start of a word
                data[at:at] = rng.choice(tokens)
    return bytes(data)


def mutate_value(rng, value, values=VALUES):
    """Return a copy of `value` in which one element is replaced, removed or repeated."""
    if isinstance(value, (list, dict)) and value and rng.random() < 0.9:
        value = value.copy()
        at = rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
        if rng.random() < 0.1:
            del value[at]
        elif isinstance(value, list) and rng.random() < 0.1:
            value.insert(at, value[at])
        else:
            value[at] = mutate_value(rng, value[at], values)
        return value
    if isinstance(value, bytes) and rng.random() < 0.7:
        return mutate(rng, value)
    if isinstance(value, str) and rng.random() < 0.5:
        return mutate_bytes(rng, value.encode()).decode(errors="replace")
    return rng.choice(values)


def mutate(rng, data):
    """Mutate encoded data. JSON and msgpack mostly stay well-formed, so that the validation behind them is reached."""
    if rng.random() < 0.7:
        with suppress(ValueError):
            if data.startswith(b"{"):
                return json.dumps(mutate_value(rng, json.loads(data))).encode()
            return msgpack.packb(mutate_value(rng, msgpack.unpackb(data), (*VALUES, b"", b"x", bytes(5000))))
    return mutate_bytes(rng, data)
