"""Lets a child import the same script and handler as its worker, however that was started.

A script without a main guard calls `work` again in each child, and so would start processes without end. It may do so
in a thread, long after the import, and even while a job runs. But a handler may run an isolated worker of its own. So
a child admits a call if either of these suggests that it comes from a job:

- Its thread is a *job thread*: none during the import, then the main thread, and each that a job thread starts. If the
  worker has called `work` only in its main thread, all threads count after the import.
- A job has begun, and no ancestor serves the queue in a thread. A job may use a pool that the import has started.
"""

from __future__ import annotations

import io
import logging
import os
import pickle
import sys
from functools import cache
from importlib.machinery import PathFinder
from importlib.util import find_spec, module_from_spec
from multiprocessing import spawn
from threading import Thread, current_thread, main_thread
from typing import Any
from weakref import WeakSet

from zraft.recipes.adapters import is_importing
from zraft.recipes.queue.records import describe
from zraft.recipes.queue.runners import Handler

log = logging.getLogger("zraft.recipes.queue")

MAX_ANCESTORS = 2
"""With more, only the thread counts, because a script without a guard may name a new queue in each process."""

_only_job_threads = _has_had_job = False
_thread_queues: set[bytes] = set()  # those that this process has served outside its main thread
_ancestors: list[set[bytes]] = []  # the `_thread_queues` of each
_job_threads: WeakSet[Thread] = WeakSet()
_first_target = cache(os.path.realpath)


def pinned(path: str) -> str:
    """Return `path` or, if a deployment has moved a symbolic link in it, the release that it led to at first."""
    first = _first_target(path)
    return first if os.path.isabs(path) and first != os.path.realpath(path) and os.path.exists(first) else path


def record_job() -> None:
    global _has_had_job
    _has_had_job = True


def admit_worker(queue: bytes) -> None:
    """Raise RuntimeError if this call of `work` appears to come from a script without a main guard."""
    if current_thread() is not main_thread():
        _thread_queues.add(queue)
    is_job_thread = not _only_job_threads or current_thread() in _job_threads
    is_new_queue = len(_ancestors) <= MAX_ANCESTORS and not any(queue in queues for queues in _ancestors)
    if not (is_job_thread or (_has_had_job and is_new_queue)):
        advice = 'each child imports the script, so call work under `if __name__ == "__main__":`'
        if current_thread() is not main_thread():
            log.warning(advice)  # a thread pool would hide the exception
        raise RuntimeError(advice)


def pickle_handler(handler: Handler) -> bytes:
    try:
        return pickle.dumps(handler)
    except Exception as error:
        advice = "use a function at the top level of a module"
        raise TypeError(f"work: with isolate, the handler must be picklable; {advice}: {describe(error)}") from error


def describe_script() -> dict[str, Any]:
    """Not `spawn.get_preparation_data`, which would fix the application's start method for `multiprocessing`."""
    preparation: dict[str, Any] = {"sys_argv": sys.argv, "has_worker_thread": bool(_thread_queues)}
    preparation["ancestors"] = [*_ancestors, _thread_queues.copy()]
    script = vars(sys.modules["__main__"])
    # Python deletes `__file__` at the end of a script, although its threads run on.
    path = pinned(script.get("__file__") or getattr(script.get("__loader__"), "path", ""))
    if script.get("__spec__") is not None:
        preparation["init_main_from_name"] = script["__spec__"].name
    elif os.path.isfile(path):
        preparation["init_main_from_path"] = path
    return preparation


def load(preparation: dict[str, Any], pickled: bytes) -> Handler:
    """Load the handler in a child, from the results of `describe_script` and `pickle_handler`."""
    global _only_job_threads
    _only_job_threads = True
    _ancestors.extend(preparation.get("ancestors", ()))
    if has_worker_thread := preparation.get("has_worker_thread", False):
        _track_job_threads()  # before the import, in which libraries may keep a reference to `Thread.start`

    class Unpickler(pickle.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            if module == "__main__" == sys.modules["__main__"].__name__:  # an imported script is named `__mp_main__`
                _import_main(preparation.get("init_main_from_name"), name)
            return super().find_class(module, name)

    spawn.prepare(preparation)
    handler: Handler = Unpickler(io.BytesIO(pickled)).load()
    _job_threads.add(current_thread())
    _only_job_threads = has_worker_thread
    return handler


def _track_job_threads() -> None:
    """Python does not record which thread has started another, and threads need not inherit context variables."""
    original = Thread.start

    def start(self: Thread) -> None:
        if current_thread() in _job_threads and not is_importing():  # a job may import the script by its name
            _job_threads.add(self)
        original(self)

    Thread.start = start  # type: ignore[method-assign]


def _import_main(module: str | None, wanted: str) -> None:
    """Import a `__main__.py`. `spawn.prepare` skips these, because many run their program without a guard."""
    if module is None:
        raise ImportError(f"{wanted} is not defined in a file; move it into a module")
    spec: Any = PathFinder.find_spec(module) if module == "__main__" else find_spec(module)
    main = sys.modules["__main__"] = sys.modules["__mp_main__"] = module_from_spec(spec)
    main.__name__ = "__mp_main__"
    exec(spec.loader.get_code(module), vars(main))
