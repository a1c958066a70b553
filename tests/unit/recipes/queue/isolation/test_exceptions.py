"""An exception that has crossed from a child to its worker looks to a log or an error tracker like the original."""

import itertools
import json
import pickle
import re
import subprocess
import sys
import threading
import traceback
from dataclasses import dataclass

import pytest

from zraft.recipes.queue.isolation.exceptions import HUGE_BYTES, Raised


class Reworded(Exception):
    def __init__(self, order):
        super().__init__(f"order {order} was declined")


class BadResponse(OSError):
    def __init__(self, body):
        super().__init__("status 502")
        self.body = body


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


def with_a_note(error, note="in order 7"):
    error.__notes__ = [note]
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
    "group": lambda: raised(ExceptionGroup("tasks", [raised(Reworded(7))])),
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


def test_a_report_can_look_up_the_columns_as_django_does():
    trace = sent(raised(ValueError())).__traceback__
    position = next(itertools.islice(trace.tb_frame.f_code.co_positions(), trace.tb_lasti // 2, None))
    assert position[0] in (None, trace.tb_lineno) and not any(position[2:])


def test_a_frame_refers_to_nothing_in_the_worker():
    frame = sent(raised(ValueError())).__traceback__.tb_frame
    assert frame.f_back is None and not frame.f_locals


@pytest.mark.parametrize(
    ("make", "keeps_class"),
    [
        (ValueError, True),
        (KeyError, True),
        (BadResponse, True),
        (lambda data: json.JSONDecodeError("Expecting value", data, len(data)), True),
        (lambda data: subprocess.CalledProcessError(3, "make", data.encode(), data), True),
        (lambda data: UnicodeDecodeError("utf-8", data.encode(), 5, 6, "invalid start byte"), False),
        (lambda data: ValueError([data]), False),
        (lambda data: ValueError(data, threading.Lock()), False),
        (lambda data: with_a_note(ValueError(), data), False),
    ],
)
def test_a_huge_exception_leaves_its_data_in_the_child(make, keeps_class):
    original = raised(make("line\n" * (HUGE_BYTES // 4)))
    wrapped = raised(RuntimeError(), original)
    assert len(pickle.dumps(Raised(wrapped))) < HUGE_BYTES
    error = sent(wrapped).__cause__
    assert text(error)[:5000] == text(original)[:5000]
    assert (type(error) is type(original)) == keeps_class
    assert not keeps_class or vars(error).keys() == vars(original).keys()


def test_a_long_message_is_complete():
    message = "x" * (HUGE_BYTES // 2)
    assert sent(ValueError(message)).args == (message,)
