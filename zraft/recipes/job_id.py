"""The id of a queue's job. It is here because replicated objects store it, and must not load the queues for that."""

from typing import Self


class JobId(str):
    """A job's id, as `Queue.put` returns it. It is a `str`, and a copy or a pickle of it is a plain one.

    Attributes:
        is_new: Whether that call added the job. False if `once` or `unique` has found an earlier one.
    """

    is_new: bool

    def __new__(cls, id: str, is_new: bool = True) -> Self:
        self = super().__new__(cls, id)
        self.is_new = is_new
        return self

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)
