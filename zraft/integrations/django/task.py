"""What `@task` creates: Django's task, with retries and a key against duplicates."""

from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Self

from django.tasks import base
from django.tasks.exceptions import InvalidTask

OPTIONS = ("max_attempts", "unique", "once", "within")


@dataclass(frozen=True, slots=True, kw_only=True)
class Task(base.Task):
    """`unique`, `once` and `within` are as for `Queue.put`, but each task function has its own keys."""

    max_attempts: int = 1  # as with Django's own backends, an exception is final by default
    unique: str | None = None
    once: str | None = None
    within: float | timedelta | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        if type(self.max_attempts) is not int or self.max_attempts < 1:
            raise InvalidTask(f"max_attempts must be a positive integer, not {self.max_attempts!r}.")
        for key in (self.unique, self.once):
            if key is not None and not (isinstance(key, str) and key):
                raise InvalidTask(f"The key of unique or once must be a non-empty string, not {key!r}.")
        if (self.once is None) != (self.within is None) or (self.once and self.unique):
            raise InvalidTask("Pass either unique, which lasts until the task ends, or both once and within.")

    def using(self, **options: Any) -> Self:
        """Return a task with other defaults. As in Django, None keeps an option as it is."""
        changes = {name: value for name in OPTIONS if (value := options.pop(name, None)) is not None}
        return replace(super().using(**options), **changes)


def duplicate_options(task: base.Task) -> dict[str, Any]:
    """Return the arguments of `Queue.put` that reject a duplicate. A task of another backend has none."""
    if isinstance(task, Task) and task.unique:
        return {"unique": f"{task.module_path}:{task.unique}"}
    if isinstance(task, Task) and task.once:
        return {"once": f"{task.module_path}:{task.once}", "within": task.within}
    return {}
