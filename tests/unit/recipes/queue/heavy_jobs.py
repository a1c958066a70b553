"""Handlers that load a document and then fail, in the way that the job's value names. Child processes import this."""

import gc
import weakref

documents = weakref.WeakSet()


class Document:
    def __init__(self):
        documents.add(self)

    def __reduce__(self):
        return Document, ()  # so that a copy in the worker counts too


class Rejected(Exception):
    pass


def plain(job, document):
    raise Rejected(document)


def caught(job, document):
    try:
        plain(job, document)
    except Rejected as error:
        return error


def wrapped(job, document):
    raise RuntimeError from caught(job, document)


def group(job, document):
    raise ExceptionGroup("uploads", [caught(job, document)])


def fatal(job, document):
    raise SystemExit(3)


def unacknowledged(job, document):
    try:
        job.done()
    except Exception as error:
        raise RuntimeError from error


def count(job, document):
    raise ValueError(f"{len(documents) - 1} left")


def handle(job):
    gc.disable()
    globals()[job.value.decode()](job, Document())
