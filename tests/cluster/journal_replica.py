"""A process that calls a replicated journal until it is killed, and prints each call as a JSON line.

Its arguments are its name and the version of its class.
"""

import itertools
import json
import os
import random
import sys
import time
import zlib
from dataclasses import dataclass, field
from typing import ClassVar

import zraft
from zraft.recipes import Replicated, ResultLost, VersionMismatch, command, query
from zraft.recipes.replicated.runtime.checkpoints import Checkpointer

NAME = "journal"
UPGRADE = "upgrade"
PAUSE_SECONDS = 0.1
OUTDATED = 3  # the exit status of version 1 after the upgrade
IN_CHECKPOINT = 4  # the exit status of a crash while writing a checkpoint


def chained(checksum, token, version):
    return zlib.crc32(f"{version} {token}".encode(), checksum)


@dataclass
class Journal:
    version: ClassVar[int] = 1
    tokens: list[str] = field(default_factory=list)
    checksum: int = 0

    @command
    def add(self, token: str) -> list[int]:
        self.tokens.append(token)
        self.checksum = chained(self.checksum, token, self.version)
        return self.summary()

    @query
    def summary(self) -> list[int]:
        return [len(self.tokens), self.checksum]

    @query
    def read(self) -> list[str]:
        return self.tokens


@dataclass
class JournalV2(Journal):
    version: ClassVar[int] = 2

    @classmethod
    def migrate(cls, old):
        new = cls(old.tokens, old.checksum)
        new.add(UPGRADE)
        return new


def call(journal, token):
    """Add the token, or run a query if it is None."""
    record = {"token": token, "began": time.monotonic()}
    try:
        record["summary"] = journal.call.add(token) if token else journal.call.summary()
        record["outcome"] = "committed"
    except ResultLost:
        record["outcome"] = "committed"
    except zraft.OutcomeUnknown:
        record["outcome"] = "unknown"
    except zraft.Unavailable:
        record["outcome"] = "refused"
    sys.stdout.write(json.dumps({**record, "ended": time.monotonic()}) + "\n")
    sys.stdout.flush()


def crash_in_checkpoints(rng):
    """Crash partway through some checkpoints. They are too short for a kill at a random time to hit them."""
    write = Checkpointer._fenced

    async def write_and_crash(*arguments, **options):
        await write(*arguments, **options)
        if rng.random() < 0.05:
            os._exit(IN_CHECKPOINT)

    Checkpointer._fenced = write_and_crash


def main(name, version):
    newest, previous = (Journal, None) if version == "1" else (JournalV2, Journal)
    rng, numbers = random.Random(name), itertools.count()
    crash_in_checkpoints(rng)
    with zraft.Client(timeout=3) as client:
        while True:
            try:
                with Replicated(
                    client, NAME, newest, previous=previous, checkpoint_every=25, chunk_bytes=1024
                ) as journal:
                    for number in numbers:
                        call(journal, f"{name}.{number}" if rng.random() < 0.6 else None)
                        time.sleep(rng.uniform(0, 2 * PAUSE_SECONDS))
            except zraft.Unavailable, zraft.OutcomeUnknown:
                time.sleep(PAUSE_SECONDS)
            except VersionMismatch:
                return OUTDATED


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
