"""Replicated classes that 0.3.0 and the current version both import. Only the API of 0.3.0 is used."""

import logging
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
class Second(Gallery):
    version = 2
    notes: list = field(default_factory=list)

    @classmethod
    def migrate(cls, old):
        return cls(old.items, old.frames)

    @command
    def note(self, text):
        self.notes.append(text)
        return self.notes


@dataclass
class Third(Second):
    """It inherits a `migrate` that drops the notes."""

    version = 3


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
