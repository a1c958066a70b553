"""Lets a child import the same script and handler as its worker, however that was started."""

from __future__ import annotations

import io
import os
import pickle
import sys
from functools import cache
from importlib.machinery import PathFinder
from importlib.util import find_spec, module_from_spec
from multiprocessing import spawn
from typing import Any

from zraft.recipes.queue.records import describe
from zraft.recipes.queue.runners import Handler

is_loading = False
"""Whether this process is a child that is importing its worker's script or handler."""

_first_target = cache(os.path.realpath)


def pinned(path: str) -> str:
    """Return `path` or, if a deployment has moved a symbolic link in it, the release that it led to at first."""
    first = _first_target(path)
    return first if os.path.isabs(path) and first != os.path.realpath(path) and os.path.exists(first) else path


def pickle_handler(handler: Handler) -> bytes:
    if is_loading:
        raise RuntimeError('each child imports the script, so call work under `if __name__ == "__main__":`')
    try:
        return pickle.dumps(handler)
    except Exception as error:
        advice = "use a function at the top level of a module"
        raise TypeError(f"work: with isolate, the handler must be picklable; {advice}: {describe(error)}") from error


def describe_script() -> dict[str, Any]:
    """Not `spawn.get_preparation_data`, which would fix the application's start method for `multiprocessing`."""
    preparation: dict[str, Any] = {"sys_argv": sys.argv}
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
    global is_loading
    is_loading = True

    class Unpickler(pickle.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            if module == "__main__" == sys.modules["__main__"].__name__:  # an imported script is named `__mp_main__`
                _import_main(preparation.get("init_main_from_name"), name)
            return super().find_class(module, name)

    spawn.prepare(preparation)
    handler: Handler = Unpickler(io.BytesIO(pickled)).load()
    is_loading = False
    return handler


def _import_main(module: str | None, wanted: str) -> None:
    """Import a `__main__.py`. `spawn.prepare` skips these, because many run their program without a guard."""
    if module is None:
        raise ImportError(f"{wanted} is not defined in a file; move it into a module")
    spec: Any = PathFinder.find_spec(module) if module == "__main__" else find_spec(module)
    main = sys.modules["__main__"] = sys.modules["__mp_main__"] = module_from_spec(spec)
    main.__name__ = "__mp_main__"
    exec(spec.loader.get_code(module), vars(main))
