"""An exception that has crossed from a child to its worker looks to a log or an error tracker like the original."""

import builtins
import pickle
import re
import subprocess
import sys
import threading
import traceback
from dataclasses import dataclass

import pytest

from zraft.recipes.queue.isolation.exceptions import Raised


class Reworded(Exception):
    def __init__(self, order):
        super().__init__(f"order {order} was declined")


@dataclass(frozen=True)
class Frozen(Exception):
    pass


def raised(error, *cause):
    try:
        try:
            {}["context"]
        finally:
            if cause:
                raise error from cause[0]
            raise error
    except BaseException:
        return error


def with_a_note(error):
    error.__notes__ = ["in order 7"]
    return error


def text(error):
    return re.sub(r"(?m)^[ |]*[~^]+\n", "", "".join(traceback.format_exception(error)))


def sent(error):
    return pickle.loads(pickle.dumps(Raised(error))).rebuild()


ERRORS = {
    "context": lambda: raised(KeyError("price")),
    "cause": lambda: raised(Frozen(), raised(OSError(2, "No such file", "a.png"))),
    "no cause": lambda: raised(ValueError(), None),
    "cycle": lambda: raised(error := ValueError(), error),
    "changed by pickling": lambda: raised(with_a_note(Reworded(7))),
    "not picklable": lambda: raised(ValueError(threading.Lock())),
    "group": lambda: raised(getattr(builtins, "ExceptionGroup", Exception)("tasks", [raised(Reworded(7))])),
}


@pytest.mark.parametrize("case", ERRORS)
def test_the_traceback_is_the_same(case):
    error = ERRORS[case]()
    assert text(sent(error)) == text(error)


def test_an_exception_keeps_its_class_its_attributes_and_the_modules_of_its_frames():
    error = sent(raised(subprocess.CalledProcessError(3, "make")))
    assert (type(error), error.returncode) == (subprocess.CalledProcessError, 3)
    assert error.__traceback__.tb_frame.f_globals["__name__"] == __name__


def test_the_worker_imports_nothing_for_an_exception(monkeypatch):
    message = Raised(subprocess.SubprocessError("failed"))
    monkeypatch.delitem(sys.modules, "subprocess")
    assert text(message.rebuild()) == "subprocess.SubprocessError: failed\n" and "subprocess" not in sys.modules
