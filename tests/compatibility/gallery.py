"""Replicated classes that 0.3.0 and the current version both import. Only the API of 0.3.0 is used."""

import logging
import os
import sys
import threading
from dataclasses import asdict, dataclass, field
from datetime import datetime, timezone

from zraft.recipes import command, query

logging.disable()


@dataclass
class Frame:
    width: int = 1


@dataclass
class Gallery:
    items: list = field(default_factory=list)
    frames: dict[str, Frame] = field(default_factory=dict)

    @command
    def add(self, item: datetime) -> float:
        """Basic values pass unchanged, whatever the annotations say."""
        self.items.append(item)
        return len(self.items)

    @command
    def pop(self):
        return self.items.pop()

    @command
    def distinct(self):
        return set(self.items)

    @command
    def add_day(self, seconds):
        self.items.append(datetime.fromtimestamp(seconds, timezone.utc).day)

    @command
    def frame(self, name):
        self.frames[name] = Frame()

    @query
    def read(self):
        return repr(self.items), sorted(self.frames)


@dataclass
class General(Gallery):
    version = 2

    @classmethod
    def migrate(cls, old):
        return cls(**asdict(old))


@dataclass
class AfterGeneral(General):
    version = 3


@dataclass
class Buffered:
    data: bytearray = field(default_factory=bytearray)

    @command
    def extend(self, data):
        self.data += data
        return len(self.data)


def error_of(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        return type(error).__name__
    return None


def run_and_die(function):
    """Run a function in a child process that ends without closing anything. Return its exit status."""
    if not (child := os.fork()):
        try:
            function()
        finally:
            os._exit(sys.exc_info()[0] is not None)
    return os.waitpid(child, 0)[1]


def keep_busy(replica):
    """Call commands until the returned function is called."""

    def repeat():
        while not is_stopped.wait(0.02):
            replica.call.add(0)

    is_stopped, thread = threading.Event(), threading.Thread(target=repeat)
    thread.start()
    return lambda: is_stopped.set() or thread.join()


@dataclass
class Chunks:
    chunks: list = field(default_factory=list)

    @command
    def add(self, *chunks):
        self.chunks += chunks
        return self.chunks

    @command
    def save(self, data):
        self.chunks.append((len(self.chunks), data))
        return self.chunks

    @query
    def show(self):
        return repr(self.chunks)


@dataclass
class Snapshots:
    def snapshot(self):
        return vars(self)

    @classmethod
    def restore(cls, data):
        return cls(**data)


@dataclass
class InheritingChunks(Chunks, Snapshots):
    pass


@dataclass
class StartedChunks(Chunks):
    chunks: list = field(default_factory=lambda: [(0, b"")])


@dataclass
class Limits:
    """0.16.0 and earlier store a frozendict as a dict. They do not see what it shares, either."""

    current: object = field(default_factory=lambda: frozendict(hosts=[]))
    earlier: list = field(default_factory=list)

    @command
    def change(self, value):
        self.earlier.append(self.current)
        self.current = frozendict(self.current, limit=value)
        return self.current, bytearray(b"a"), memoryview(b"b")

    @query
    def show(self):
        return type(self.current).__name__, self.current["limit"], len(self.earlier)
