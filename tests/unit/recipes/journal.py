"""The class that the tests of replicated objects share."""

from dataclasses import dataclass, field

from zraft.recipes import command, query


@dataclass
class Journal:
    items: list = field(default_factory=list)

    @command
    def add(self, item):
        self.items.append(item)
        return len(self.items)

    @command
    def drop(self, number):
        for _ in range(number):
            self.items.pop()

    @query
    def read(self):
        return self.items
